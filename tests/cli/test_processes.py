"""The command as a process: signals, killed workers, and the lines of shell that users type."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.request import HTTPCookieProcessor, build_opener

import pytest

from rota.cli import exits, work_command
from rota.cli.work_group import ProcessGroup
from support.wait import PATIENCE, until

from .conftest import Shell
from .test_run import states


def pid_in(path: Path) -> int:
    """Wait until a program has written its process id."""
    until(lambda: path.exists() and path.read_text().strip())
    return int(path.read_text())


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False


def test_jobs_of_a_file_die_and_run_again(shell: Shell) -> None:
    filled = shell.line(
        """printf '{"n":1}\\n{"n":2}\\n' | rota enqueue q --jsonl - --backoff 50ms """
        """&& rota work q --drain -- sh -c 'cat >&2; exit 1'"""
    )
    assert filled.code == exits.OK, filled

    assert [job["last_error"] for job in shell.run("dead", "q", "--json").json] == ['{"n":1}', '{"n":2}']
    assert shell.line("rota redrive q --all --yes && rota work q --drain -- true").code == exits.OK
    assert shell.run("jobs", "q", "--json").json == []
    assert (shell.place / "rota.db").stat().st_mode & 0o777 == 0o600


def test_waiting_worker_finds_jobs_of_other_processes(shell: Shell) -> None:
    worker = shell.start("work", "q", "--", "sh", "-c", "echo $ROTA_ID >> ids")
    ids = shell.place / "ids"
    shell.enqueue(1)
    until(lambda: ids.exists() and ids.read_text() == "1\n")
    shell.enqueue(1)
    until(lambda: ids.read_text().count("\n") == 2)

    worker.terminate()
    _, err = worker.communicate(timeout=PATIENCE)
    assert worker.returncode == exits.OK
    assert "Traceback" not in err


# -- Signals -----------------------------------------------------------------------------------------------------------


def start_job(shell: Shell, script: str, *options: str) -> tuple[subprocess.Popen[str], int]:
    """Return a worker that runs the first of two jobs, and the process id of its program."""
    shell.enqueue(1, 2)
    worker = shell.start("work", "q", *options, "--", "sh", "-c", f"echo $$ > pid; {script}")
    return worker, pid_in(shell.place / "pid")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_first_signal_lets_the_program_end(shell: Shell, number: signal.Signals) -> None:
    worker, pid = start_job(shell, "sleep 1")
    # So that Ctrl-C in a terminal does not reach the program.
    assert os.getpgid(pid) != os.getpgid(worker.pid)

    worker.send_signal(number)
    _, err = worker.communicate(timeout=PATIENCE)

    assert worker.returncode == exits.OK
    assert "1 done" in err
    assert states(shell) == [("pending", 0)]


def test_program_that_takes_longer_than_the_grace_is_ended(shell: Shell) -> None:
    worker, pid = start_job(shell, "sleep 600", "--grace", "300ms")

    worker.terminate()
    worker.communicate(timeout=PATIENCE)

    assert worker.returncode == exits.OK
    assert not is_alive(pid)
    assert states(shell) == [("pending", 0), ("pending", 0)]


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, exits.INTERRUPTED)])
def test_second_signal_ends_the_program_at_once(shell: Shell, number: signal.Signals, code: int) -> None:
    worker, pid = start_job(shell, "trap '' TERM; sleep 600; sleep 600", "--grace", "600")

    worker.send_signal(number)
    until(lambda: worker.stderr is not None and "worker_stopping" in worker.stderr.readline())
    worker.send_signal(number)
    worker.communicate(timeout=PATIENCE)

    assert worker.returncode == code
    assert not is_alive(pid)
    assert states(shell) == [("pending", 0), ("pending", 0)]


def test_program_ends_with_a_worker_that_is_killed(shell: Shell) -> None:
    worker, pid = start_job(shell, "sleep 600 & echo $! > child; wait")
    child = pid_in(shell.place / "child")

    worker.kill()
    worker.communicate(timeout=PATIENCE)

    until(lambda: not is_alive(pid) and not is_alive(child))


def test_program_ends_with_a_worker_that_is_killed_while_it_starts_it(shell: Shell) -> None:
    worker, pid = start_job(shell, "kill -9 $PPID; sleep 600")

    worker.communicate(timeout=PATIENCE)

    assert worker.returncode == -signal.SIGKILL
    until(lambda: not is_alive(pid))


def test_program_ends_if_its_start_is_cancelled(tmp_path: Path) -> None:
    """With all that it has started."""

    async def cancel() -> None:
        loop, is_cancelled = asyncio.get_running_loop(), asyncio.Event()
        start = loop.subprocess_exec

        async def start_slowly(*arguments: Any, **options: Any) -> Any:
            started = await start(*arguments, **options)
            await is_cancelled.wait()
            return started

        loop.subprocess_exec = start_slowly  # type: ignore[method-assign]
        script = f"sleep 600 & echo $! > {tmp_path}/child; wait"
        with ProcessGroup() as group:
            starting = asyncio.ensure_future(work_command._start(["sh", "-c", script], group))
            await asyncio.to_thread(pid_in, tmp_path / "child")
            starting.cancel()
            await asyncio.sleep(0.01)
            is_cancelled.set()
            with pytest.raises(asyncio.CancelledError):
                await starting

    asyncio.run(asyncio.wait_for(cancel(), PATIENCE))
    child = pid_in(tmp_path / "child")
    until(lambda: not is_alive(child))


def test_ctrl_c_ends_any_command_without_a_traceback(shell: Shell) -> None:
    process = shell.start("enqueue", "q", "--jsonl", "-")
    until((shell.place / "rota.db").exists)

    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=PATIENCE)

    assert (process.returncode, err) == (exits.INTERRUPTED, "")


# -- The demo ----------------------------------------------------------------------------------------------------------


@pytest.mark.long
def test_demo_loses_nothing_and_its_commands_work(shell: Shell) -> None:
    result = shell.run("demo", timeout=PATIENCE * 2)

    assert result.code == exits.OK, result
    assert "was killed with SIGKILL" in result.out
    assert "     0 jobs were lost" in result.out
    assert "     0 jobs began before" in result.out
    commands = re.findall(r"^  (rota --url .*)$", result.out, re.MULTILINE)
    assert len(commands) == 2
    for command in commands:
        assert shell.line(f"{command} --json").code == exits.OK
    assert json.loads(shell.line(f"{commands[0]} --json").out)[0]["done"] == 1_000


def test_demo_that_is_stopped_leaves_no_worker_behind(shell: Shell) -> None:
    demo = shell.start("demo")
    children = Path(f"/proc/{demo.pid}/task/{demo.pid}/children")
    until(lambda: len(children.read_text().split()) == 4)
    workers = [int(child) for child in children.read_text().split()]

    demo.terminate()
    demo.communicate(timeout=PATIENCE)

    assert demo.returncode == 128 + signal.SIGTERM
    assert not any(map(is_alive, workers))


@pytest.mark.long
def test_demo_of_the_web_page_ends_with_ctrl_c(shell: Shell) -> None:
    demo = shell.start("demo", "--web")
    children = Path(f"/proc/{demo.pid}/task/{demo.pid}/children")
    address = next(line.strip() for line in demo.stdout if line.startswith("http"))
    programs = [int(child) for child in children.read_text().split()]
    assert len(programs) == 3
    browser = build_opener(HTTPCookieProcessor())

    def loads() -> bool:
        with suppress(ConnectionError, URLError):
            return browser.open(address, timeout=PATIENCE).status == 200

    until(loads)
    demo.send_signal(signal.SIGINT)
    demo.communicate(timeout=PATIENCE)

    assert demo.returncode == exits.OK
    assert not any(map(is_alive, programs))

"""`rota exec`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Cli, Shell, is_alive
from support.wait import WAIT_TIMEOUT, not_hanging, until

DUMP = """
import json, os, re, sys
variables = {name: value for name, value in os.environ.items() if re.match("ROTA_(?!TEST_)", name)}
json.dump([variables, sys.stdin.read()], open(sys.argv[1], "w"))
"""


def test_program_receives_the_payload_and_environment(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q 1", max_attempts=7).enqueue(
        {"ä": [1, 9007199254740993]}, group="gruppe 🦜", name="mail", priority=3, headers={"trace": "x=1\n"}
    )

    cli.ok("exec", "q 1", "--drain", "--", sys.executable, "-c", DUMP, str(tmp_path / "out"))

    variables, stdin = json.loads((tmp_path / "out").read_text())
    assert stdin == '{"ä":[1,9007199254740993]}\n'
    assert variables == {
        "ROTA_URL": cli.url,
        "ROTA_QUEUE": "q 1",
        "ROTA_ID": "1",
        "ROTA_GROUP": "gruppe 🦜",
        "ROTA_NAME": "mail",
        "ROTA_PRIORITY": "3",
        "ROTA_ATTEMPTS": "1",
        "ROTA_MAX_ATTEMPTS": "7",
        "ROTA_HEADERS": '{"trace": "x=1\\n"}',
    }


def test_exit_status_determines_the_outcome(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", backoff=60)
    done, dead, retried = queue.enqueue_many([0, 100, 3])

    result = cli.ok("exec", "q", "--max-jobs", "3", "--", "sh", "-c", 'read n; echo "said $n" >&2; exit $n')

    assert "1 done, 1 retried, 1 dead" in result.err
    assert queue.get_job(done) is None
    remaining = [(job.id, job.state, job.last_error, job.attempts) for job in queue.jobs()]
    assert remaining == [(dead, "dead", "said 100", 1), (retried, "pending", "said 3", 1)]


def test_silent_failure_records_the_exit_status(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue_many(["exit 4", "exit 100", "kill -9 $$"])

    cli.ok("exec", "q", "--drain", "--raw", "--", "sh")

    assert [job.last_error for job in queue.jobs()] == ["exit status 4", "exit status 100", "killed by SIGKILL"]


def test_long_stderr_is_truncated(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue(1)

    cli.ok("exec", "q", "--drain", "--", sys.executable, "-c", "import sys; sys.exit('x' * 3_000_000 + ' the end')")

    error = queue.jobs()[0].last_error
    assert error is not None
    assert error.endswith("xx the end")
    assert len(error) <= 8192


def test_unread_stdin_and_background_processes_do_not_block(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q").enqueue("x" * 1_000_000)

    with not_hanging():
        cli.ok("exec", "q", "--drain", "--", "sh", "-c", f"sleep 600 & echo $! > {tmp_path}/pid")

    os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    assert store.queue("q").jobs() == []


def test_concurrency_limit(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q").enqueue_many(range(6))
    script = f"cd {tmp_path}; mkdir -p running; touch running/$$; sleep 0.3; ls running | wc -l >> seen; rm running/$$"

    cli.ok("exec", "q", "--drain", "-c", "2", "--", "sh", "-c", script)

    assert max(map(int, (tmp_path / "seen").read_text().split())) == 2


@pytest.mark.parametrize(
    "script", ["echo working >&2; sleep 600", "trap '' TERM; echo working >&2; sleep 600; sleep 600"]
)
def test_timeout_kills_the_program(cli: Cli, store: rota.Store, script: str) -> None:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue(1)

    with not_hanging():
        cli.ok("exec", "q", "--drain", "--timeout", "1", "--", "sh", "-c", script)

    assert queue.jobs()[0].last_error == "timed out after 1 s: working"


def test_cancelling_a_job_terminates_its_program(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    job_id = store.queue("q").enqueue(1)
    script = f"trap 'touch {tmp_path}/ended; exit 0' TERM; touch {tmp_path}/started; sleep 600 & wait"

    def cancel() -> None:
        until((tmp_path / "started").exists)
        store.queue("q").cancel(job_id)

    threading.Thread(target=cancel).start()
    with not_hanging():
        result = cli.ok("exec", "q", "--drain", "--", "sh", "-c", script)

    assert (tmp_path / "ended").exists()
    assert "0 done" in result.err


def test_drain_waits_for_delayed_jobs_retries_and_other_workers(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", backoff=0.1)
    queue.enqueue("claimed")
    queue.claim_one("other", visibility=1.5)
    queue.enqueue("delayed", delay=1)
    queue.enqueue("fails", max_attempts=5)

    result = cli.ok("exec", "q", "--drain", "--", "sh", "-c", 'read p; test "$p" != \'"fails"\' -o $ROTA_ATTEMPTS = 3')

    assert "3 done" in result.err
    assert "2 retried" in result.err
    assert queue.jobs() == []


def test_drain_waits_for_rate_limits(cli: Cli, store: rota.Store) -> None:
    store.queue("q", rate_per_group="1/s").enqueue_many([rota.JobSpec(n, group="ada") for n in range(2)])

    assert "2 done" in cli.ok("exec", "q", "--drain", "--", "true").err


def test_drain_dead_letters_expired_jobs(cli: Cli, store: rota.Store) -> None:
    store.queue("q").enqueue(1, expires=0)

    assert "0 done" in cli.ok("exec", "q", "--drain", "--", "true").err
    assert store.queue("q").jobs()[0].reason == "expired"


def test_drain_fails_if_paused_jobs_remain(cli: Cli, store: rota.Store) -> None:
    transport = store.transport("orders")
    for group in ("ada", "bob"):
        transport.publish(group, "created")
    store.queue("orders").pause("ada")

    result = cli("exec", "orders", "idle", "--drain", "--", "true")

    assert result.code == ExitCode.FAILED
    assert "the remaining jobs in orders are paused" in result.err
    assert [group.name for group in store.queue("orders").groups()] == ["ada"]


def test_start_failure_consumes_no_attempt(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    queue = store.queue("q")
    queue.enqueue(1)
    missing = cli("exec", "q", "--drain", "--", "no-such-program")
    assert missing.code == ExitCode.USAGE
    assert "'no-such-program' not found" in missing.err

    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    broken = cli("exec", "q", "--drain", "--", str(script))

    assert broken.code == ExitCode.FAILED
    assert "cannot start" in broken.err
    assert "shebang" in broken.err
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("pending", 0)]


def test_unusable_script_gets_advice(cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("it.sh").write_text("#!/bin/sh\n")
    assert "'./it.sh' is not executable: run `chmod +x ./it.sh`" in cli("exec", "q", "--", "./it.sh").err

    Path("it.sh").chmod(0o755)
    assert "write ./it.sh" in cli("exec", "q", "--", "it.sh").err


@pytest.mark.parametrize(
    "args",
    [
        ("q",),
        ("q", "--"),
        ("--", "true"),
        ("", "--drain", "--", "true"),
        ("q", "-c", "0", "--", "true"),
        ("q", "--timeout", "0", "--", "true"),
    ],
)
def test_invalid_arguments(cli: Cli, store: rota.Store, args: tuple[str, ...]) -> None:
    store.queue("q").enqueue(1)

    assert cli("exec", *args).code == ExitCode.USAGE
    assert [job.attempts for job in store.queue("q").jobs()] == [0]


def test_program_keeps_its_own_options(shell: Shell) -> None:
    shell.enqueue(1)

    assert shell.run("exec", "q", "--drain", "--", "echo", "--url", "x", "--", "-h").out == "--url x -- -h\n"


def test_leases_are_short_regardless_of_job_visibility(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q", visibility=3_600).enqueue(1)

    cli.ok("exec", "q", "--drain", "--", "sh", "-c", f"{sys.executable} -m rota show 1 --json > {tmp_path}/job")

    job = json.loads((tmp_path / "job").read_text())
    assert 29.9 < job["claim_expires_at"] - job["claimed_at"] < WAIT_TIMEOUT


def pid_in(path: Path) -> int:
    until(lambda: path.exists() and path.read_text().strip())
    return int(path.read_text())


def test_enqueue_fail_and_redrive_from_the_shell(shell: Shell) -> None:
    filled = shell.line(
        """printf '{"n":1}\\n{"n":2}\\n' | rota enqueue q --jsonl - --backoff 50ms """
        """&& rota exec q --drain -- sh -c 'cat >&2; exit 1'"""
    )
    assert filled.code == ExitCode.OK, filled

    assert [job["last_error"] for job in shell.run("dead", "q", "--json").json] == ['{"n":1}', '{"n":2}']
    assert shell.line("rota redrive q --all --yes && rota exec q --drain -- true").code == ExitCode.OK
    assert shell.run("jobs", "q", "--json").json == []
    assert (shell.directory / "rota.db").stat().st_mode & 0o777 == 0o600


def test_idle_worker_picks_up_new_jobs(shell: Shell) -> None:
    worker = shell.start("exec", "q", "--", "sh", "-c", "echo $ROTA_ID >> ids")
    ids = shell.directory / "ids"
    shell.enqueue(1)
    until(lambda: ids.exists() and ids.read_text() == "1\n")
    shell.enqueue(1)
    until(lambda: ids.read_text().count("\n") == 2)

    worker.terminate()
    _, err = worker.communicate(timeout=WAIT_TIMEOUT)
    assert worker.returncode == ExitCode.OK
    assert "Traceback" not in err


def start_job(shell: Shell, script: str, *options: str) -> tuple[subprocess.Popen[str], int]:
    shell.enqueue(1, 2)
    worker = shell.start("exec", "q", *options, "--", "sh", "-c", f"echo $$ > pid; {script}")
    return worker, pid_in(shell.directory / "pid")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_first_signal_lets_the_program_finish(shell: Shell, number: signal.Signals) -> None:
    worker, pid = start_job(shell, "until [ -e proceed ]; do sleep 0.05; done")
    assert os.getpgid(pid) != os.getpgid(worker.pid)

    worker.send_signal(number)
    until(lambda: "worker_stopping" in worker.stderr.readline())
    (shell.directory / "proceed").touch()
    _, err = worker.communicate(timeout=WAIT_TIMEOUT)

    assert worker.returncode == ExitCode.OK
    assert "1 done" in err
    assert shell.job_states() == [("pending", 0)]


def test_program_is_killed_after_the_grace_period(shell: Shell) -> None:
    worker, pid = start_job(shell, "sleep 600", "--grace", "300ms")

    worker.terminate()
    worker.communicate(timeout=WAIT_TIMEOUT)

    assert worker.returncode == ExitCode.OK
    assert not is_alive(pid)
    assert shell.job_states() == [("pending", 0), ("pending", 0)]


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, ExitCode.INTERRUPTED)])
def test_second_signal_skips_the_grace_period(shell: Shell, number: signal.Signals, code: int) -> None:
    worker, pid = start_job(shell, "trap '' TERM; sleep 600; sleep 600", "--grace", "600")

    worker.send_signal(number)
    until(lambda: worker.stderr is not None and "worker_stopping" in worker.stderr.readline())
    time.sleep(0.1)  # Workers merge simultaneous signals.
    worker.send_signal(number)
    worker.communicate(timeout=WAIT_TIMEOUT)

    assert worker.returncode == code
    assert not is_alive(pid)
    assert shell.job_states() == [("pending", 0), ("pending", 0)]


def test_killing_the_worker_kills_the_process_group(shell: Shell) -> None:
    worker, pid = start_job(shell, "sleep 600 & echo $! > child; wait")
    child = pid_in(shell.directory / "child")

    worker.kill()
    worker.communicate(timeout=WAIT_TIMEOUT)

    until(lambda: not is_alive(pid) and not is_alive(child))


def test_killing_the_worker_during_spawn_leaves_no_orphan(shell: Shell) -> None:
    worker, pid = start_job(shell, "kill -9 $PPID; sleep 600")

    worker.communicate(timeout=WAIT_TIMEOUT)

    assert worker.returncode == -signal.SIGKILL
    until(lambda: not is_alive(pid))

"""Help, completion, usage errors and process behaviour."""

from __future__ import annotations

import shlex
import signal
import subprocess
import sys

import pytest

from rota.cli import main
from rota.cli.errors import ExitCode
from rota.cli.main import cli as root_command
from rota.cli.options import duration
from support.cli import Cli, Shell
from support.machine import LINUX_ONLY
from support.wait import WAIT_TIMEOUT, until


def test_help_groups_the_commands(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == ExitCode.OK

    text = capsys.readouterr().out
    assert "\nFailures:\n  failures " in text
    assert all(f"\n  {name} " in text for name in [*root_command.commands, *ExitCode])


@pytest.mark.parametrize("command", root_command.commands)
def test_help_fits_80_columns(
    command: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    assert main([command, "--help"]) == ExitCode.OK
    text = capsys.readouterr().out
    assert text.startswith(f"Usage: rota {command}")
    assert max(map(len, text.splitlines())) <= 80


@pytest.mark.parametrize(
    ("typed", "meant"), [("job", "jobs"), ("run", "worker"), ("retry", "redrive"), ("log", "audit")]
)
def test_unknown_command_gets_a_suggestion(cli: Cli, typed: str, meant: str) -> None:
    result = cli(typed)

    assert result.code == ExitCode.USAGE
    assert f"`rota {meant}`" in result.err


@pytest.mark.parametrize(
    ("option", "advice"), [("-l", "--quiet"), ("--pool", "processes=True"), ("--max-tasks-per-child", "Use --max-jobs")]
)
def test_celery_option_gets_advice(cli: Cli, option: str, advice: str) -> None:
    result = cli("-A", "shop", "worker", option, "1")

    assert result.code == ExitCode.USAGE
    assert advice in result.err


def test_usage_errors_mask_passwords(cli: Cli) -> None:
    result = cli("doctor", "postgresql://ada:hunter2@localhost/shop")

    assert result.code == ExitCode.USAGE
    assert "Usage: rota doctor" in result.err
    assert "hunter2" not in result.err


@pytest.mark.long
@pytest.mark.parametrize(
    ("typed", "completed"), [("redr", "redrive"), ("schedules pa", "pause"), ("jobs q --state retr", "retrying")]
)
def test_bash_completion(shell: Shell, typed: str, completed: str) -> None:
    script = f"""
        eval "$(rota completion bash)"
        COMP_WORDS=(rota {typed}) COMP_CWORD={len(typed.split())}
        _rota_completion rota
        echo "${{COMPREPLY[@]}}"
    """
    assert shell.line(shlex.join(["bash", "-c", script])).out == f"{completed}\n"


def test_duration_units() -> None:
    texts = {"5": 5, "0.25": 0.25, "250ms": 0.25, "90s": 90, "5m": 300, "2h": 7_200, "1d": 86_400}

    assert {text: duration(text) for text in texts} == texts
    for text in ("", "5x", "nan", "inf", "-5", "1 s"):
        with pytest.raises(ValueError, match="is not a duration"):
            duration(text)


def test_heavy_dependencies_are_imported_on_use(shell: Shell) -> None:
    probe = "import sys; from rota.cli import main; main(['-h']); main(['enqueue', 'q', '1']); print(*sys.modules)"
    modules = shell.line(shlex.join([sys.executable, "-c", probe])).out.splitlines()[-1].split()

    assert "click" in modules
    assert {"rich", "pydantic", "asyncio", "watchfiles", "rota.worker"}.isdisjoint(modules)


def test_jobs_run_without_the_frameworks_packages(shell: Shell) -> None:
    probe = """
import sys, rota
app = rota.App("memory://")
task = app.task(lambda: rota.current_job().step("one", int), name="task")
task.enqueue(), app.drain(), task.enqueue(), app.run(burst=True)
print(*sys.modules)"""
    modules = shell.line(shlex.join([sys.executable, "-c", probe])).out.splitlines()[-1].split()

    assert "rota.worker" in modules
    assert {"asgiref", "django", "flask", "sqlalchemy"}.isdisjoint(modules)


@pytest.mark.long
def test_closed_pipe_exits_silently(shell: Shell) -> None:
    shell.enqueue(*(f"{'x' * 200}{n}" for n in range(1_000)))

    result = shell.line("{ rota jobs q --limit 5000 --url sqlite:///rota.db; echo $? >&2; } | head -1")

    assert result.out.split()[0] == "ID"
    assert result.err == f"{ExitCode.BROKEN_PIPE}\n"


@LINUX_ONLY
def test_full_disk_is_reported_once(shell: Shell) -> None:
    shell.enqueue(1)

    result = shell.line("rota stats --url sqlite:///rota.db > /dev/full")

    assert (result.code, result.err) == (ExitCode.FAILED, "Error: [Errno 28] No space left on device\n")


@pytest.mark.long
def test_closed_standard_streams_act_as_empty(shell: Shell) -> None:
    assert shell.line("rota enqueue q 1 <&- >&- 2>&-").code == ExitCode.OK
    assert shell.line("rota enqueue q - <&-").code == ExitCode.USAGE
    assert shell.line("rota purge q <&-").code == ExitCode.USAGE
    assert shell.run("jobs", "q", "--json").json[0]["payload"] == 1


def test_python_m_is_equivalent(shell: Shell) -> None:
    assert shell.line("rota --version").out == shell.run("--version").out != ""


def test_ctrl_c_prints_no_traceback(shell: Shell) -> None:
    process = shell.start("enqueue", "q", "--jsonl", "-", "--url", shell.url)
    # Python drops a KeyboardInterrupt at some points of an import, so wait until the command is reading its input.
    # This is more than a pipe holds.
    assert process.stdin is not None
    print(" " * 2_000_000, file=process.stdin, flush=True)

    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=WAIT_TIMEOUT)

    assert (process.returncode, err) == (ExitCode.INTERRUPTED, "")


def test_pid_1_handles_sigterm_while_importing_the_app(shell: Shell) -> None:
    (shell.directory / "slow.py").write_text(f"import time; open('started', 'w').close(); time.sleep({WAIT_TIMEOUT})")
    program = "import os; os.getpid = lambda: 1; from rota.cli import main; main()"
    with subprocess.Popen(
        [sys.executable, "-c", program, "worker", "slow"], cwd=shell.directory, env=shell.env
    ) as process:
        until((shell.directory / "started").exists)
        process.terminate()
        assert process.wait(WAIT_TIMEOUT) == 128 + signal.SIGTERM

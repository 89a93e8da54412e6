"""An app whose file is named like a library is told to rename it, but only if that is why it failed."""

from collections.abc import Callable
from pathlib import Path

import pytest

from rota.cli.errors import ExitCode
from support.cli import Result, Shell
from support.wait import until

APP = "import rota\napp = rota.App()\n@app.task\ndef greet() -> None: ...\n"
ADVICE = "has the same name as"


def write(shell: Shell, name: str, source: str = APP) -> Path:
    path = shell.directory / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(source)
    return path


@pytest.mark.long
@pytest.mark.parametrize(
    ("file", "command", "code"),
    [
        ("queue.py", "rota worker {}", ExitCode.USAGE),
        ("email.py", "ROTA_APP={}:app rota worker", ExitCode.FAILED),
        ("email/__init__.py", "rota worker --app {}", ExitCode.FAILED),
        ("asyncio.py", "rota worker {}", ExitCode.FAILED),
        ("rota.py", "rota worker {}", ExitCode.USAGE),
        ("signal.py", "rota worker {}", ExitCode.USAGE),
        ("signal.py", "python -m rota worker {}", ExitCode.FAILED),
        ("random.py", "python -m rota worker {}", ExitCode.FAILED),
    ],
)
def test_renaming_the_file_lets_the_worker_run(shell: Shell, file: str, command: str, code: int) -> None:
    # Whether Rota's own imports lead to `email` depends on the version of Python.
    write(shell, file, f"{APP}import smtplib\n" if "email" in file else APP)

    result = shell.line(f"{command} --burst".format(Path(file).parts[0].removesuffix(".py")))
    assert result.code == code
    path = shell.directory / result.err.rpartition(": rename ")[2].strip()
    path.rename(path.with_stem("shop"))

    assert shell.line(f"{command} --burst".format("shop")).code == ExitCode.OK


@pytest.mark.long
def test_file_beside_the_app(shell: Shell) -> None:
    write(shell, "shop.py")
    culprit = write(shell, "asyncio.py", "")

    assert shell.line("rota worker shop --burst").err.endswith("rename asyncio.py\n")
    culprit.rename(culprit.with_stem("helpers"))

    assert shell.line("rota worker shop --burst").code == ExitCode.OK


@pytest.mark.long
@pytest.mark.parametrize("name", ["rota", "signal"])
def test_reload(shell: Shell, name: str) -> None:
    write(shell, f"{name}.py")
    log = write(shell, "log", "")

    shell._spawn("sh", "-c", f"exec rota worker {name} --reload 2> log")
    until(lambda: "Waiting for changes" in log.read_text())

    assert f"rename {name}.py" in log.read_text()


@pytest.mark.long
@pytest.mark.parametrize(
    ("file", "target", "culprit"),
    [
        ("signal.py", "signal:app", "signal.py"),
        ("signal/tasks.py", "signal.tasks", "signal/"),
        ("rota/tasks.py", "rota.tasks", "rota/"),
    ],
)
def test_other_commands(shell: Shell, file: str, target: str, culprit: str) -> None:
    write(shell, file)

    assert shell.line(f"rota migrate --app {target}").err.endswith(f"rename {culprit}\n")


@pytest.mark.long
def test_harmless_names_still_work(shell: Shell) -> None:
    write(shell, "calendar.py")
    write(shell, "signal.py", "")

    result = shell.line("rota worker calendar --burst")

    assert result.code == ExitCode.OK
    assert ADVICE not in result.err


@pytest.mark.long
@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("1 / 0", "ZeroDivisionError"),
        ("import missing", "No module named 'missing'"),
        ("import signal; signal.SIGTYPO", "no attribute 'SIGTYPO'"),
        ("import rota; rota.App().taks", "no attribute 'taks'"),
        ("type('Proxy', (), {'__class__': property(lambda self: 1 / 0)})().typo", "no attribute 'typo'"),
        ("", "has no rota.App"),
    ],
)
def test_unrelated_errors_are_not_blamed_on_the_name(shell: Shell, source: str, message: str) -> None:
    write(shell, "calendar.py", source)
    write(shell, "signal.py", "")

    result = shell.line("rota worker calendar --burst")

    assert message in result.err.splitlines()[-1]
    assert ADVICE not in result.err


@pytest.mark.parametrize("name", ["signal", "rota"])
def test_no_advice_without_such_a_file(run_here: Callable[..., Result], name: str) -> None:
    assert run_here("worker", name).err.count("name the module that creates") == 1

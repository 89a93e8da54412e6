"""Only `rota worker` takes the app as an argument. The other commands point to `--app`."""

from collections.abc import Callable

import pytest

from rota.cli.errors import ExitCode
from support.cli import Result, Shell


@pytest.fixture(autouse=True)
def shop(shell: Shell) -> None:
    (shell.directory / "shop.py").write_text('import rota\napp = rota.App("sqlite:///shop.db")\n')


@pytest.mark.parametrize(
    ("command", "argument"),
    [
        ("workers", "shop"),
        ("workers", "shop:app"),
        ("audit", "shop.py"),
        ("migrate", "shop"),
        ("batches", "shop"),
        ("batches list", "shop"),
        ("schedules", "shop"),
    ],
)
def test_following_the_advice(run_here: Callable[..., Result], command: str, argument: str) -> None:
    assert run_here("migrate", "--app", "shop").code == ExitCode.OK

    result = run_here(*command.split(), argument)
    assert result.code == ExitCode.USAGE
    option = result.err.partition("To use that app's store, pass ")[2].split()

    assert option == ["--app", argument.removesuffix(".py")]
    assert run_here(*command.split(), *option).code == ExitCode.OK


@pytest.mark.parametrize("command", ["web", "demo", "doctor", "copy --to sqlite:///new.db", "pause mail"])
def test_other_commands(run_here: Callable[..., Result], command: str) -> None:
    assert run_here(*command.split(), "shop").err.endswith("pass --app shop\n")


@pytest.mark.parametrize(
    "line",
    [
        "shop",
        "worker other shop",
        "completion bash shop",
        "web shop --app other",
        "-Aother web shop",
        "web shop --url sqlite:///shop.db",
        "copy shop --from sqlite:///a.db --to sqlite:///b.db",
        "web shop other",
        "web 8000",
        "migrate shop.db",
        "pause mail video",
        "pause mail email",
        "pause mail click",
        "batches lst",
        "web postgresql://shop:secret@host/shop",
    ],
)
def test_no_advice_where_it_would_not_help(run_here: Callable[..., Result], line: str) -> None:
    result = run_here(*line.split())

    assert result.code == ExitCode.USAGE
    assert "--app" not in result.err
    assert "secret" not in result.err

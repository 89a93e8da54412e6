"""`rota copy`, `export` and `import`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Cli, Shell, Terminal


def test_copy_warns_against_restarting_the_source(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    ids = store.queue("mail").enqueue_many([1, 2, 3])
    target = f"sqlite:///{tmp_path}/new.db"

    result = cli.ok("copy", "--to", target)

    assert result.out == f"Copied 3 jobs to {target}.\n"
    assert "Do not restart workers" in result.err
    assert store.audit_log() == []
    with rota.open(target) as copied:
        assert [job.id for job in copied.queue("mail").peek()] == ids
    repeated = cli("copy", "--to", target)
    assert repeated.code == 2
    assert "not empty" in repeated.err


def test_copy_that_stops_while_checking_leaves_an_incomplete_target(
    cli: Cli, store: rota.Store, tmp_path: Path
) -> None:
    store.queue("mail").enqueue(1)
    store.queue("mail").claim_one()
    target = f"sqlite:///{tmp_path}/new.db"

    assert "is leased" in cli("copy", "--to", target).err
    assert "is incomplete" in cli("stats", "--url", target).err


def test_export_can_be_piped_into_import(cli: Cli, store: rota.Store, shell: Shell) -> None:
    store.queue("mail").enqueue("naïve 😀")

    result = shell.run("--url", "sqlite:///new.db", "import", "--json", stdin=cli.ok("export").out)

    assert result.json["imported"]["job"] == 1
    with rota.open(f"sqlite:///{shell.directory}/new.db") as copied:
        assert copied.queue("mail").jobs()[0].payload == "naïve 😀"


def test_failed_import_can_be_repeated(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("mail").enqueue(1)
    exported, target = cli.ok("export").out, f"sqlite:///{tmp_path}/new.db"

    assert cli("import", "--url", target, stdin="not an export").code == 2
    assert not (tmp_path / "new.db").exists()
    assert cli("import", "--url", target, stdin=exported[:-10]).code == 2
    assert "incomplete" in cli("stats", "--url", target).err
    assert cli("import", "--url", target, stdin=exported).code == 0
    assert "mail" in cli.ok("stats", "--url", target).out


def test_failed_export_keeps_the_previous_file(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q").enqueue(1)
    path = tmp_path / "backup.jsonl"
    cli.ok("export", str(path))
    backup = path.read_text()
    store.queue("q").claim_one()

    assert cli("export", str(path)).code == ExitCode.USAGE
    assert path.read_text() == backup
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.glob("*backup*")) == [path]


def test_export_does_not_overwrite_the_store(shell: Shell) -> None:
    shell.enqueue(1)

    assert shell.run("export", "rota.db").code == ExitCode.USAGE
    assert shell.job_states() == [("pending", 0)]


@pytest.mark.long
def test_progress_bars_on_a_terminal(shell: Shell, terminal: Callable[..., Terminal]) -> None:
    shell.enqueue(1, 2, 3)

    for command in ("copy --to sqlite:///a.db", "export dump", "import dump --url sqlite:///b.db"):
        result = terminal(*command.split()).finish()
        assert result.code == ExitCode.OK
        assert "100%" in result.out

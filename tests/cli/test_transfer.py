"""`rota copy`, `rota export` and `rota import`."""

from __future__ import annotations

from pathlib import Path

import rota
from cli.conftest import Cli, Shell


def test_copy_warns_against_restarting_the_source(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    ids = store.queue("mail").enqueue_many([1, 2, 3])
    target = f"sqlite:///{tmp_path}/new.db"

    result = cli.ok("copy", "--to", target)

    assert result.out == f"copied 3 jobs to {target}\n"
    assert "Do not restart workers" in result.err
    assert store.audit_log() == []
    with rota.open(target) as copied:
        assert [job.id for job in copied.queue("mail").peek()] == ids
    repeated = cli("copy", "--to", target)
    assert repeated.code == 2
    assert "not empty" in repeated.err


def test_export_can_be_piped_into_import(cli: Cli, store: rota.Store, shell: Shell) -> None:
    store.queue("mail").enqueue("naïve 😀")

    result = shell.run("--url", "sqlite:///new.db", "import", "--json", stdin=cli.ok("export").out)

    assert result.json["imported"]["job"] == 1
    with rota.open(f"sqlite:///{shell.place}/new.db") as copied:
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

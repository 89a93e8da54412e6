"""The CLI and the dashboard on a SQLite file that an earlier release wrote, and that nothing has migrated."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

import rota
import rota.web
from releases.contents import WRITTEN_AT
from rota.cli.errors import ExitCode
from rota.cli.main import cli as root
from rota.web.routes import GET_ROUTES
from support.cli import Cli, Result
from support.sqlite import connect, report_worker, restore_release
from web.conftest import Client

NOW = WRITTEN_AT + 3_600

READS = [
    "stats",
    "top",
    "workers",
    "audit",
    "jobs",
    "jobs mails --next",
    "jobs mails --key once",
    "show {keyed}",
    "explain {keyed}",
    "explain steps",
    "workflows",
    "batches list",
    "batches show 28",
    "schedules list",
    "failures",
    "dead",
    "groups steps",
    "configure calls",
    "limit",
    "export",
    "run-now mails --state scheduled --dry-run",
    "cancel {keyed} --dry-run",
    "update {keyed} --move-to parts --dry-run",
    "redrive mails --all --dry-run",
    "pause --all --dry-run",
    "resume paused --dry-run",
    "configure calls --max-running 2 --dry-run",
    "purge mails --state dead --dry-run",
    "purge --group delayed --erase --dry-run",
]
# Their output describes the file itself, or depends on a second store.
OTHER_READS = ["doctor", "copy --to sqlite:///copy.db?durability=normal"]
NOT_READS = {"worker", "web", "demo", "enqueue", "signal", "sweep", "migrate", "import", "completion"} | {
    "batches cancel",
    "rerun",
    *(f"schedules {verb}" for verb in ("run", "backfill", "pause", "resume", "delete")),
}
PAGES = [
    *(path for path in GET_ROUTES if not re.search("{|detail|groups|redrive|search", path)),
    "/queues/detail?queue=mails",
    "/queues/groups?queue=steps",
    "/jobs?queue=mails&key=once",
    "/jobs/{keyed}",
    "/tasks/detail?queue=celery&name=shop.charge",
    "/failures/redrive?queue=mails&cause=Traceback",
    "/schedules/detail?name=digest",
    "/search?q=once",
    "/actions/cancel?queue=mails&id={keyed}",
    "/metrics",
]

RELEASES = ["0.1.0", pytest.param("0.2.0", marks=pytest.mark.long)]


@pytest.fixture
def path(release: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A release's sample store. The time stands still."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rota.engines.wall_clock", lambda: round(NOW * 1_000_000))
    restore_release(release, path := tmp_path / "old.db")
    return path


@pytest.fixture
def url(path: Path) -> str:
    return f"sqlite:///{path}?durability=normal"


@pytest.fixture
def store(url: str) -> Iterator[rota.Store]:
    with rota.open(url, create=False) as opened:
        yield opened


def fill_in(lines: list[str], store: rota.Store) -> list[str]:
    return [line.format(keyed=store.queue("mails").find_key("once")) for line in lines]


def written(path: Path) -> list[bytes]:
    return [file.read_bytes() for file in (path, Path(f"{path}-wal"))]


def test_every_command_is_classified() -> None:
    names = []
    for name, command in root.commands.items():
        names += [f"{name} {verb}" for verb in command.commands] if isinstance(command, click.Group) else [name]

    assert {name for name in names if not any(line.startswith(name) for line in READS + OTHER_READS)} <= NOT_READS


@pytest.mark.parametrize("release", RELEASES)
def test_commands_read_it_like_a_migrated_file_and_change_nothing(path: Path, store: rota.Store, cli: Cli) -> None:
    def read() -> dict[str, Result]:
        return {line: cli.ok(*shlex.split(line)) for line in fill_in(READS, store)}

    contents = written(path)

    outputs = read()
    for line in OTHER_READS:
        cli.ok(*line.split())

    assert written(path) == contents
    assert cli.ok("migrate", "--json").json["applied"]
    assert read() == outputs


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES)
def test_the_dashboard_reads_it_like_a_migrated_file_and_changes_nothing(
    path: Path, store: rota.Store, cli: Cli
) -> None:
    def read() -> dict[str, str]:
        client = Client(rota.web.app(store, authorize=lambda request, action: True))
        return {page: client.text(page) for page in fill_in(PAGES, store)}

    contents = written(path)

    pages = read()

    assert written(path) == contents
    assert cli.ok("migrate", "--json").json["applied"]
    assert read() == pages


@pytest.mark.parametrize("release", ["0.1.0"])
@pytest.mark.parametrize("line", ["migrate", "enqueue mails 1", "pause --all", "limit api --max-running 1"])
def test_a_write_is_refused_beside_a_worker_of_the_first_release(path: Path, cli: Cli, line: str) -> None:
    report_worker(path, "web-1", "0.1.0", NOW)
    contents = written(path)

    result = cli(*line.split())

    assert result.code == ExitCode.UNAVAILABLE
    assert "Rota 0.1.0 (web-1)" in " ".join(result.err.split())
    assert "web-1" in cli.ok("workers").out
    assert written(path) == contents


@pytest.mark.parametrize("release", ["0.2.0"])
def test_migrate_fails_rather_than_postpone_the_migration(path: Path, url: str, cli: Cli) -> None:
    with connect(path) as connection:
        connection.execute("BEGIN IMMEDIATE")
        result = cli("migrate", "--url", f"{url}&busy_timeout=0.01")

    assert result.code == ExitCode.UNAVAILABLE
    assert "write lock" in " ".join(result.err.split())
    assert cli.ok("migrate", "--json").json["applied"]

"""Schema versions and migrations."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

import rota
from rota.engines.sqlite import migrations
from support.forks import Fork
from support.sqlite import OpenStore, connect
from support.wait import FOREVER


def test_a_newer_schema_is_refused(open_store: OpenStore, path: Path) -> None:
    open_store().close()
    with connect(path) as connection:
        connection.execute("UPDATE rota_meta SET schema_version = 99")

    with pytest.raises(rota.SchemaMismatch, match=r"version 99.*upgrade"):
        open_store()


@pytest.fixture
def next_release(monkeypatch: pytest.MonkeyPatch) -> Callable[[], int]:
    """A function that adds a migration until `monkeypatch.undo()`, and returns the new schema version."""

    def add_migration() -> int:
        scripts = (*migrations.load_migrations(), "ALTER TABLE rota_queues ADD COLUMN owner TEXT;")
        monkeypatch.setattr(migrations, "load_migrations", lambda: scripts)
        return len(scripts)

    return add_migration


def test_an_upgrade_can_be_rolled_back_and_repeated(
    open_store: OpenStore, next_release: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    version = next_release()
    open_store().queue().enqueue("new")
    monkeypatch.undo()
    open_store().queue().enqueue("rolled back")
    next_release()

    store = open_store()

    assert store.diagnostics()["schema_version"] == version
    assert [job.payload for job in store.queue().jobs()] == ["new", "rolled back"]


def test_an_incompatible_upgrade_refuses_older_releases(
    open_store: OpenStore, next_release: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(migrations, "COMPATIBLE_FROM", next_release())
    open_store().close()
    monkeypatch.undo()

    with pytest.raises(rota.SchemaMismatch, match="upgrade Rota"):
        open_store()


@pytest.mark.parametrize("joins_transaction", [False, True])
def test_without_create_only_a_write_migrates(
    open_store: OpenStore,
    path: Path,
    next_release: Callable[[], int],
    monkeypatch: pytest.MonkeyPatch,
    joins_transaction: bool,
) -> None:
    open_store().queue().enqueue("job")
    version = next_release()
    monkeypatch.setattr("rota.engines.sqlite.engine.WRITABLE_FROM", version)
    store = open_store(create=False)

    with connect(path) as connection:
        assert store.queue().stats().pending == 1
        assert migrations.schema_version(connection, str(path)) == version - 1

        connection.execute("BEGIN")
        store.queue().enqueue("job", tx=connection if joins_transaction else None)
        connection.execute("ROLLBACK")
        assert migrations.schema_version(connection, str(path)) == version


def test_a_schema_that_is_too_old_to_read_needs_the_command(
    open_store: OpenStore, next_release: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    open_store().close()
    monkeypatch.setattr(migrations, "READABLE_FROM", version := next_release())

    with pytest.raises(rota.SchemaMismatch, match="run `rota migrate --url sqlite:"):
        open_store(create=False)
    assert open_store(create=False, migrate=True).diagnostics()["schema_version"] == version


def test_a_migration_keeps_existing_jobs(open_store: OpenStore, next_release: Callable[[], int]) -> None:
    open_store().queue().enqueue("job")
    version = next_release()

    store = open_store()

    assert store.diagnostics()["schema_version"] == version
    assert store.queue().stats().pending == 1


def test_a_failed_migration_is_rolled_back(open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    open_store().close()
    scripts = (*migrations.load_migrations(), "CREATE TABLE rota_partial (id);\n" * 2)
    monkeypatch.setattr(migrations, "load_migrations", lambda: scripts)

    with pytest.raises(rota.EngineUnavailable, match="already exists"):
        open_store()

    with connect(path) as connection:
        assert migrations.schema_version(connection, str(path)) == len(scripts) - 1
        assert not connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'rota_partial'").fetchall()


def open_and_enqueue(path: Path, start_at: float) -> None:
    time.sleep(max(0, start_at - time.time()))
    with rota.open(f"sqlite:///{path}?durability=normal&busy_timeout=60") as store:
        store.queue().enqueue("job")


@pytest.mark.long
def test_processes_can_race_to_create_the_schema(open_store: OpenStore, path: Path) -> None:
    start_at = time.time() + 1
    for process in [Fork(open_and_enqueue, path, start_at) for _ in range(6)]:
        process.finish()

    assert [job.id for job in open_store().queue().jobs()] == [1, 2, 3, 4, 5, 6]


def test_a_transaction_that_blocks_schema_creation_is_explained(open_store: OpenStore, path: Path) -> None:
    with connect(path) as connection:
        connection.execute("BEGIN IMMEDIATE")
        with pytest.raises(rota.EngineBusy, match="open the store before it begins"):
            open_store(busy_timeout=0.05)


def test_opening_drops_planner_statistics_for_rota_tables_only(open_store: OpenStore, path: Path) -> None:
    """Contract: C8."""
    open_store().queue().enqueue("job", group="tenant")
    with connect(path) as connection:
        connection.executescript("CREATE TABLE orders AS SELECT 1 AS id; ANALYZE")
        open_store()
        assert connection.execute("SELECT tbl FROM sqlite_stat1").fetchall() == [("orders",)]


def test_planner_statistics_do_not_keep_a_store_from_opening_in_a_transaction(
    open_store: OpenStore, path: Path
) -> None:
    """They are dropped at its first write instead. Contract: C8."""
    open_store().queue().enqueue("job", group="tenant")
    with connect(path) as connection:
        connection.executescript("CREATE TABLE orders AS SELECT 1 AS id; ANALYZE; BEGIN IMMEDIATE")
        queue = open_store(busy_timeout=FOREVER).queue()
        queue.enqueue("receipt", tx=connection)
        connection.execute("COMMIT")

        assert [job.payload for job in queue.claim_batch("worker", 5)] == ["job", "receipt"]
        assert connection.execute("SELECT tbl FROM sqlite_stat1").fetchall() == [("orders",)]

"""Files that an earlier or a later release has written."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import rota
from releases import applications, contents
from rota.client import transfer
from rota.engines.sqlite import migrations
from rota.engines.sqlite.file import DatabaseFile
from rota.model import rules
from rota.testing import ManualClock
from support.sqlite import OpenStore, connect, report_worker, restore_release
from support.wait import FOREVER

NOW = contents.WRITTEN_AT + 3_600


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(NOW)


def schema_version(path: Path) -> int:
    with connect(path) as connection:
        return migrations.schema_version(connection, str(path))


@pytest.mark.parametrize("journal_mode", ["wal", "delete"], ids=["store", "backup"])
@pytest.mark.parametrize("release", ["0.1.0", "0.2.0"])
def test_reads_leave_an_old_file_unchanged(
    open_store: OpenStore, path: Path, clock: ManualClock, release: str, journal_mode: str
) -> None:
    restore_release(release, path, journal_mode=journal_mode)
    with connect(path) as connection:
        connection.execute("ANALYZE")
    before = path.read_bytes()

    with open_store(create=False, clock=clock) as store:
        found = contents.read(store)

    assert path.read_bytes() == before
    assert list(path.parent.glob(f"{path.name}-*")) == []
    assert contents.read(open_store(clock=clock)) == found


def test_reads_leave_the_wal_of_a_crashed_release_alone(open_store: OpenStore, path: Path, tmp_path: Path) -> None:
    restore_release("0.1.0", original := tmp_path / "original.db")
    with connect(original) as connection:
        connection.execute("UPDATE rota_queues SET name = 'renamed' WHERE name = 'mails'")
        files = [Path(shutil.copy(f"{original}{suffix}", f"{path}{suffix}")) for suffix in ("", "-wal")]
    before = [file.read_bytes() for file in files]

    with open_store(create=False) as store:
        assert "renamed" in store.queues()

    assert [file.read_bytes() for file in files] == before


@pytest.mark.parametrize(("chunks", "is_exact"), [(9, True), (10, False)])
def test_a_peek_at_an_old_file_catches_up_on_a_limited_number_of_due_jobs(
    open_store: OpenStore, path: Path, clock: ManualClock, chunks: int, is_exact: bool
) -> None:
    with open_store(clock=clock) as store:
        store.queue().enqueue_many([rota.JobSpec("first", delay=1)] * chunks * rules.CHUNK_SIZE)
        urgent = store.queue().enqueue("urgent", delay=2, priority=1)
    with connect(path) as connection:
        connection.execute("UPDATE rota_meta SET migrated_to = 3, schema_version = 1")
    before = path.read_bytes()
    clock.advance(2)

    with open_store(create=False, clock=clock) as store:
        assert ([job.id for job in store.queue().peek(1)] == [urgent]) == is_exact

    assert path.read_bytes() == before


def test_a_reader_sees_the_tables_that_another_process_adds(open_store: OpenStore, path: Path) -> None:
    def export(store: rota.Store) -> list[str]:
        lines: list[str] = []
        transfer.write_export(transfer.dump(store.session.engine), lines.append, lambda counts: None)
        return [line for line in "".join(lines).splitlines() if "new key" in line]

    restore_release("0.1.0", path)
    clock = ManualClock(NOW)
    reader = open_store(create=False, clock=clock)
    assert export(reader) == []

    writer = open_store(clock=clock)
    writer.queue().enqueue("job", unique_key="new key", name="holder")

    assert export(reader) == export(writer) != []
    with pytest.raises(rota.DuplicateJob):
        reader.queue().enqueue("job", unique_key="new key", name="other", on_conflict="replace")


def begin_transaction(open_store: OpenStore, path: Path) -> None:
    with open_store(create=False).transaction():
        pass


@pytest.mark.parametrize(
    "migrate",
    [
        lambda open_store, path: open_store(),
        lambda open_store, path: open_store(create=False, migrate=True),
        lambda open_store, path: open_store(create=False).queue().enqueue("job"),
        begin_transaction,
    ],
    ids=["open", "migrate", "write", "transaction"],
)
@pytest.mark.parametrize("release", ["0.1.0", "0.2.0"])
def test_nothing_migrates_beside_a_worker_of_the_first_release(
    open_store: OpenStore, path: Path, clock: ManualClock, release: str, migrate: Callable[[OpenStore, Path], object]
) -> None:
    restore_release(release, path)
    for worker_id, version, age in ("a", "0.1.0", 0), ("b", "0.1.0", 30), ("lost", "0.1.0", 31), ("new", "0.2.0", 0):
        report_worker(path, worker_id, version, NOW - age)
    with connect(path) as connection:
        before = list(connection.iterdump())

        with pytest.raises(rota.SchemaMismatch, match=r"Rota 0.1.0 \(a, b\).*stop them"):
            migrate(lambda **options: open_store(clock=clock, **options), path)

        assert list(connection.iterdump()) == before


def test_a_refused_store_still_reads_and_migrates_once_the_worker_is_lost(
    open_store: OpenStore, path: Path, clock: ManualClock
) -> None:
    restore_release("0.1.0", path)
    report_worker(path, "old", "0.1.0", NOW - 30)
    report_worker(path, "new", "0.2.0", NOW)
    store = open_store(create=False, clock=clock)
    with pytest.raises(rota.SchemaMismatch):
        store.queue().enqueue("job")
    clock.advance(0.000001)

    assert store.queue("mails").peek(100)
    assert schema_version(path) == 1

    store.queue().enqueue("job")
    with connect(path) as connection:
        assert connection.execute("SELECT schema_version, migrated_to FROM rota_meta").fetchall() == [(3, 4)]


def test_the_callers_transaction_learns_of_the_refusal_without_waiting_for_its_own_lock(
    open_store: OpenStore, path: Path, clock: ManualClock
) -> None:
    restore_release("0.1.0", path)
    report_worker(path, "old", "0.1.0", NOW)
    with connect(path) as connection:
        connection.execute("BEGIN IMMEDIATE")
        with pytest.raises(rota.SchemaMismatch, match="stop them"):
            open_store(create=False, clock=clock).queue().enqueue("job", tx=connection)


def test_joining_a_transaction_that_has_read_does_not_abort_it(open_store: OpenStore, path: Path) -> None:
    restore_release("0.2.0", path)
    queue = open_store(create=False).queue("receipts")
    with connect(path) as connection:
        connection.execute("BEGIN")
        connection.execute("SELECT * FROM rota_meta").fetchall()
        queue.enqueue("receipt", tx=connection)
        connection.execute("COMMIT")

    assert queue.claim_one().payload == "receipt"


def test_a_read_only_file_of_the_last_release_opens(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    restore_release("0.2.0", path)
    # SQLite falls back to this mode without write permission, which root always has.
    open_file = DatabaseFile.open
    monkeypatch.setattr(DatabaseFile, "open", lambda file, mode: open_file(file, "ro"))

    queue = open_store().queue("mails")

    assert queue.stats().pending
    with pytest.raises(rota.EngineUnavailable, match="write permission"):
        queue.enqueue("job")


@pytest.mark.parametrize("options", [{}, {"migrate": True}], ids=["default", "migrate"])
def test_the_callers_transaction_postpones_the_migration_from_the_last_release(
    open_store: OpenStore, path: Path, options: dict[str, bool]
) -> None:
    restore_release("0.2.0", path)
    with connect(path) as connection:
        connection.execute("BEGIN IMMEDIATE")
        queue = open_store(busy_timeout=FOREVER, **options).queue("receipts")
        queue.enqueue("receipt", tx=connection)
        connection.execute("COMMIT")
    assert schema_version(path) == 3

    assert queue.claim_one().payload == "receipt"
    assert schema_version(path) == len(migrations.load_migrations())


@pytest.mark.long
def test_the_next_release_can_add_a_column_to_every_table(tmp_path: Path) -> None:
    def open_widened(name: str, clock: ManualClock) -> rota.Store:
        rota.open(url := f"sqlite:///{tmp_path / name}?durability=normal").close()
        with connect(tmp_path / name) as connection:
            connection.execute("PRAGMA synchronous = off")
            for table in "rota_meta", *migrations.data_tables():
                connection.execute(f"ALTER TABLE {table} ADD COLUMN added TEXT")
        return rota.open(url, clock=clock)

    clock = ManualClock(contents.WRITTEN_AT)
    with (
        open_widened("source.db", clock) as source,
        open_widened("target.db", ManualClock(contents.WRITTEN_AT + 30)) as target,
    ):
        contents.write(source, clock, rota.__version__)
        clock.set(contents.WRITTEN_AT + 60)
        assert contents.process(source, clock)
        assert applications.resume(source, clock, contents.WRITTEN_AT) == applications.EXPECTED

        export = contents.export(rota.__version__).splitlines()
        assert transfer.load(target.session.engine, transfer.read_export(export))["job"]


def test_every_insert_names_its_columns() -> None:
    """This covers the statements that no sample store reaches."""
    source = "".join(file.read_text(encoding="utf-8") for file in Path(migrations.__file__).parent.glob("*.py"))

    assert re.findall(r"INTO (\w+)\s+(?:VALUES|SELECT)", source) == []

"""SQLite failures raise Rota's exceptions and leave the store usable. Contract: E."""

import sqlite3
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import rota
from support.sqlite import OpenStore, writer_of


@pytest.fixture
def fail_statement(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Make the next statement with a prefix fail with a result code. Applies to stores opened afterwards."""
    failures: list[tuple[str, int, bool]] = []

    class Cursor(sqlite3.Cursor):
        def execute(self, sql: str, params: Any = ()) -> Any:
            if failures and sql.lstrip().startswith(failures[0][0]):
                error = sqlite3.OperationalError("injected failure")
                _, error.sqlite_errorcode, takes_effect = failures.pop(0)
                if takes_effect:
                    super().execute(sql, params)
                raise error
            return super().execute(sql, params)

    class Connection(sqlite3.Connection):
        def cursor(self, factory: Any = Cursor) -> Any:
            return super().cursor(factory)

    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Connection))
    return lambda prefix, code, takes_effect=False: failures.append((prefix, code, takes_effect))


@pytest.mark.parametrize(
    ("prefix", "code", "expected"),
    [
        ("BEGIN", sqlite3.SQLITE_CANTOPEN, rota.EngineUnavailable),
        ("BEGIN", sqlite3.SQLITE_LOCKED, rota.EngineBusy),
        ("INSERT INTO rota_jobs", sqlite3.SQLITE_IOERR, rota.EngineUnavailable),
        ("INSERT INTO rota_jobs", sqlite3.SQLITE_READONLY, rota.EngineUnavailable),
        ("INSERT INTO rota_jobs", sqlite3.SQLITE_CORRUPT, rota.EngineUnavailable),
        ("INSERT INTO rota_jobs", sqlite3.SQLITE_FULL, rota.EngineFull),
        ("COMMIT", sqlite3.SQLITE_IOERR_FSYNC, rota.OutcomeUnknown),
        ("COMMIT", sqlite3.SQLITE_BUSY, rota.EngineBusy),
        ("COMMIT", sqlite3.SQLITE_FULL, rota.EngineFull),
    ],
)
def test_a_failed_write_is_rolled_back(
    fail_statement: Any, open_store: OpenStore, prefix: str, code: int, expected: type[Exception]
) -> None:
    queue = open_store(busy_timeout=0).queue()
    fail_statement(prefix, code)
    if expected is rota.EngineFull:
        fail_statement(prefix, code)  # Also fail the retry after the checkpoint.

    with pytest.raises(expected):
        queue.enqueue("failed")

    queue.enqueue("stored")
    assert [job.payload for job in queue.jobs()] == ["stored"]


@pytest.mark.parametrize("is_committed", [True, False])
def test_a_keyed_publish_is_safe_to_repeat_after_a_failed_commit(
    fail_statement: Any, open_store: OpenStore, is_committed: bool
) -> None:
    transport = open_store().transport("events")
    transport.claim()
    fail_statement("COMMIT", sqlite3.SQLITE_IOERR_FSYNC, takes_effect=is_committed)

    with pytest.raises(rota.OutcomeUnknown, match="a unique_key with unique_for makes a retry safe"):
        transport.publish("a", "deposit", unique_key="key", unique_for=300)
    assert transport.ack_batch(transport.claim_batch(n=2)) == is_committed
    transport.publish("a", "deposit", unique_key="key", unique_for=300)

    assert transport.ack_batch(transport.claim_batch(n=2)) == (not is_committed)


def test_a_checkpoint_makes_room_for_an_ack_on_a_full_disk(fail_statement: Any, queue: Any, path: Path) -> None:
    queue.enqueue("job")
    job = queue.claim_one()
    size = path.stat().st_size
    fail_statement("COMMIT", sqlite3.SQLITE_FULL)

    assert job.ack()
    assert path.stat().st_size > size


def test_a_full_database_can_still_be_drained(store: rota.Store, queue: Any) -> None:
    queue.enqueue("small")
    writer_of(store).execute(f"PRAGMA max_page_count = {store.diagnostics()['pages'] + 5}").fetchall()

    with pytest.raises(rota.EngineFull, match="nothing was stored"):
        queue.enqueue("x" * 100_000)

    assert queue.claim_one().ack()
    assert queue.stats().pending == 0


@pytest.mark.parametrize("operation", ["purge", "redrive"])
def test_bulk_operation_that_fails_midway_says_so(sqlite_file: Path, operation: str) -> None:
    with rota.open(f"sqlite:///{sqlite_file}") as store:
        queue = store.queue("mail")
        ids = queue.enqueue_many([rota.JobSpec("job", expires=0.000001)] * 1001)
        queue.sweep_expired()
        with store.transaction() as tx:
            tx.connection.execute(
                f"CREATE TRIGGER fail BEFORE DELETE ON rota_finished_jobs WHEN old.id = {ids[-1]} "
                "BEGIN SELECT raise(ABORT, 'injected failure'); END"
            )

        with pytest.raises(rota.OutcomeUnknown, match=f"{operation} was only partly applied"):
            getattr(queue, operation)("dead" if operation == "purge" else ids)

        assert queue.stats().dead == 1

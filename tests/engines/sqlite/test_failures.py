"""The errors of SQLite become those of Rota, and the engine works again afterwards (E)."""

from __future__ import annotations

import os
import shutil
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

from engines.sqlite.jobs import JOB, ack, claim_one, job
from rota.core.models import Settlement
from rota.engines.sqlite import SqliteEngine
from rota.engines.sqlite.errors import translate
from rota.errors import EngineBusy, EngineFull, EngineUnavailable, OutcomeUnknown, RotaError
from rota.testing import ManualClock

Opening = Callable[..., SqliteEngine]
LARGE = job('"' + "x" * 100_000 + '"')


def error_of(code: int) -> sqlite3.Error:
    error = sqlite3.OperationalError("the message of SQLite")
    error.sqlite_errorcode, error.sqlite_errorname = code, "SQLITE_X"
    return error


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (sqlite3.SQLITE_BUSY, EngineBusy),
        (sqlite3.SQLITE_BUSY_SNAPSHOT, EngineBusy),
        (sqlite3.SQLITE_LOCKED, EngineBusy),
        (sqlite3.SQLITE_FULL, EngineFull),
        (sqlite3.SQLITE_IOERR_FSYNC, EngineUnavailable),
        (sqlite3.SQLITE_CANTOPEN, EngineUnavailable),
        (sqlite3.SQLITE_READONLY, EngineUnavailable),
        (sqlite3.SQLITE_CORRUPT, EngineUnavailable),
        (sqlite3.SQLITE_ERROR, EngineUnavailable),
    ],
)
def test_the_outcome_of_a_failed_commit_is_unknown_unless_sqlite_says_it(code: int, expected: type[RotaError]) -> None:
    """E"""
    assert type(translate(error_of(code), "file.db")) is expected

    is_certain = expected in (EngineBusy, EngineFull)
    assert type(translate(error_of(code), "file.db", committing=True)) is (expected if is_certain else OutcomeUnknown)


class FailingCursor:
    """A cursor that fails at the first statements that begin with a text."""

    def __init__(self, cursor: Any, start: str, code: int, times: int = 1) -> None:
        self._cursor, self._start, self._code, self._times = cursor, start, code, times

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)

    def execute(self, text: str, *values: Any) -> Any:
        if self._times and text.startswith(self._start):
            self._times -= 1
            raise error_of(self._code)
        return self._cursor.execute(text, *values)


@pytest.mark.parametrize(
    ("start", "code", "expected"),
    [
        ("COMMIT", sqlite3.SQLITE_IOERR, OutcomeUnknown),
        ("COMMIT", sqlite3.SQLITE_FULL, EngineFull),
        ("INSERT", sqlite3.SQLITE_IOERR, EngineUnavailable),
        ("UPDATE rota_counter", sqlite3.SQLITE_FULL, EngineFull),
        ("BEGIN", sqlite3.SQLITE_CANTOPEN, EngineUnavailable),
    ],
)
def test_a_failed_write_leaves_nothing(engine: SqliteEngine, start: str, code: int, expected: type[RotaError]) -> None:
    queue = engine.queue("queue", {})
    # If the disk is full, there is a second try.
    times = 1 + (expected is EngineFull)
    engine.writer._cursor = FailingCursor(engine.writer._cursor, start, code, times)  # type: ignore[assignment]

    with pytest.raises(expected):
        queue.enqueue(JOB)

    assert queue.stats().pending == 0
    queue.enqueue(JOB)
    assert queue.stats().pending == 1


# -- Other writers -----------------------------------------------------------------------------------------------------


@pytest.fixture
def other_writer(engine: SqliteEngine, path: str) -> Iterator[sqlite3.Connection]:
    """Another program that has the write lock."""
    with closing(sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        yield connection


def test_a_call_waits_for_another_writer(engine: SqliteEngine, other_writer: sqlite3.Connection) -> None:
    release = threading.Timer(0.1, other_writer.execute, ["COMMIT"])
    release.start()

    assert engine.queue("queue", {}).enqueue(JOB) == 1
    release.join()


def test_a_call_that_waits_too_long_changes_nothing(engine: SqliteEngine, other_writer: sqlite3.Connection) -> None:
    engine.file.busy_timeout = 0.05
    with pytest.raises(EngineBusy, match="nothing was changed: try again when"):
        engine.queue("queue", {}).enqueue(JOB)


def test_a_transaction_that_keeps_a_new_store_from_opening_is_named(opening: Opening, path: str) -> None:
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("CREATE TABLE orders (id)")
        connection.execute("INSERT INTO orders VALUES (1)")

        with pytest.raises(EngineBusy, match="your own transaction, open the store before it begins"):
            opening(busy_timeout=0.05)


def test_reading_does_not_wait_for_a_writer(engine: SqliteEngine, other_writer: sqlite3.Connection) -> None:
    assert engine.queue("queue", {}).stats().pending == 0
    assert engine.queue("queue", {}).peek(5) == []


# -- The file ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_deleted_file_is_noticed(opening: Opening, path: str, is_replaced: bool) -> None:
    engine = opening(durability="full")
    queue = engine.queue("queue", {})
    queue.enqueue(JOB)
    for name in (path, path + "-wal", path + "-shm"):
        os.unlink(name)
    if is_replaced:
        opening().queue("queue", {}).enqueue(JOB)

    for operation in (lambda: queue.enqueue(JOB), queue.stats, lambda: queue.claim("w", 1, None, None)):
        with pytest.raises(EngineUnavailable, match="deleted or replaced"):
            operation()

    engine.close()
    # Closing must not take the log of the new file for its own.
    assert os.path.exists(path + "-wal") is is_replaced
    assert opening().queue("queue", {}).enqueue(JOB) == 1 + is_replaced


def test_a_deleted_log_is_noticed_and_loses_nothing(opening: Opening, path: str) -> None:
    engine = opening(durability="full")
    queue = engine.queue("queue", {})
    queue.enqueue(JOB)
    for name in (path + "-wal", path + "-shm"):
        os.unlink(name)

    for operation in (lambda: queue.enqueue(JOB), queue.stats):
        with pytest.raises(EngineUnavailable, match="its log was deleted"):
            operation()

    engine.close()
    assert opening().queue("queue", {}).stats().pending == 1


def test_a_backup_that_is_copied_over_a_file_in_use_stays_whole(opening: Opening, path: str) -> None:
    """``cp`` changes the file, and not which file it is."""
    engine = opening(durability="full")
    queue = engine.queue("queue", {})
    queue.enqueue_many([JOB] * 100)
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(path + "-backup")) as backup:
        source.backup(backup)
    queue.enqueue_many([LARGE] * 10)
    for name in (path + "-wal", path + "-shm"):
        os.unlink(name)
    shutil.copyfile(path + "-backup", path)

    with pytest.raises(EngineUnavailable, match="deleted or replaced"):
        queue.enqueue(JOB)

    engine.close()
    with pytest.raises(EngineUnavailable, match="start the program again"):
        opening().queue("queue", {}).stats()
    look = "import rota, sys; print(rota.open(sys.argv[1]).queue('queue').stats().pending)"
    found = subprocess.run([sys.executable, "-c", look, f"sqlite:///{path}"], capture_output=True, check=True)
    assert found.stdout == b"100\n"


def test_a_claim_from_before_a_backup_was_restored_settles_no_other_job(
    engine: SqliteEngine, path: str, clock: ManualClock
) -> None:
    """Ids and tokens come again. Contract: C10."""
    queue = engine.queue("mail", {})
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(":memory:")) as backup:
        source.backup(backup)
        queue.enqueue(job())
        old = claim_one(queue)
        backup.backup(source)
    clock.advance(1)
    queue.enqueue(job())
    new = claim_one(queue)
    assert (old.id, old.token) == (new.id, new.token)

    assert queue.heartbeat([old], None) == [None]
    for outcome in ("ack", "retry"):
        assert queue.settle([Settlement(old, outcome)]) == [False]
    assert not queue.ack(old)
    assert queue.ack_many([old]) == [False]
    assert queue.ack(new)


def test_jobs_can_end_while_the_disk_is_full(engine: SqliteEngine, path: str) -> None:
    """SQLite overwrites the log when its content was moved into the database, and needs no more room."""
    queue = engine.queue("queue", {})
    queue.enqueue(JOB)
    claim = claim_one(queue)
    engine.writer._cursor = FailingCursor(  # type: ignore[assignment]
        engine.writer._cursor, "COMMIT", sqlite3.SQLITE_FULL
    )

    ack(queue, claim)

    with closing(sqlite3.connect(f"file:{path}?immutable=1", uri=True)) as without_log:
        assert without_log.execute("SELECT count(*) FROM rota_jobs").fetchone() == (1,)


def test_a_full_file_stores_nothing_and_still_works(engine: SqliteEngine) -> None:
    queue = engine.queue("queue", {})
    queue.enqueue(JOB)
    assert engine.writer._cursor is not None
    (pages,) = engine.writer._cursor.execute("PRAGMA page_count").fetchone()
    engine.writer._cursor.execute(f"PRAGMA max_page_count = {pages + 5}")

    with pytest.raises(EngineFull, match="nothing was stored"):
        queue.enqueue(LARGE)

    assert queue.stats().pending == 1
    ack(queue, claim_one(queue))
    engine.writer._cursor.execute(f"PRAGMA max_page_count = {pages + 500}")
    queue.enqueue(LARGE)
    assert queue.stats().pending == 1

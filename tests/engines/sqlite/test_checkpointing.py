"""The write-ahead log stays small, and one process at a time moves it."""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Callable

import pytest

from engines.sqlite.jobs import ack, job
from rota.engines.sqlite import SqliteEngine, wal

Opening = Callable[..., SqliteEngine]
JOBS = [job('"' + "x" * 1_000 + '"')] * 200
LARGEST = wal.TRUNCATED + 4 * wal.LIMIT


def write(engine: SqliteEngine, rounds: int) -> int:
    """Write about 300 kB in each round, and return the largest size of the log."""
    queue, largest = engine.queue("queue", {}), 0
    for _ in range(rounds):
        queue.enqueue_many(JOBS)
        ack(queue, *queue.claim("worker", len(JOBS), None, None))
        largest = max(largest, engine.writer.checkpointer.log_size())
    return largest


def test_the_log_stays_small(engine: SqliteEngine) -> None:
    assert wal.LIMIT < write(engine, 150) < LARGEST
    assert write(engine, 50) < LARGEST


def test_two_engines_keep_one_log_small(opening: Opening) -> None:
    engines = [opening(), opening()]
    assert max(write(engine, 10) for _ in range(8) for engine in engines) < LARGEST


def test_a_large_log_is_truncated_after_its_last_reader(engine: SqliteEngine) -> None:
    """The snapshot of a reader keeps the log from starting again."""
    engine.queue("queue", {}).stats()
    reader = engine._reader._cursor
    assert reader is not None
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM rota_jobs").fetchone()
    assert write(engine, 60) > wal.TRUNCATED

    reader.execute("COMMIT")

    write(engine, 20)
    assert engine.writer.checkpointer.log_size() < wal.TRUNCATED


def test_no_process_moves_the_log_while_another_one_does(engine: SqliteEngine, path: str) -> None:
    write(engine, 1)
    other = os.open(path + "-lock", os.O_CREAT | os.O_RDWR, 0o600)
    fcntl.flock(other, fcntl.LOCK_EX)
    size = os.stat(path).st_size
    write(engine, 40)
    assert os.stat(path).st_size == size

    fcntl.flock(other, fcntl.LOCK_UN)
    os.close(other)

    write(engine, 40)
    assert os.stat(path).st_size > size


@pytest.mark.parametrize("exists", [False, True])
def test_all_users_of_the_database_can_move_its_log(opening: Opening, path: str, exists: bool) -> None:
    opening().close()
    if not exists:
        os.unlink(path + "-lock")
    os.chmod(path, 0o660)

    write(opening(), 40)

    for end in ("-lock", "-wal", "-shm"):
        assert stat.S_IMODE(os.stat(path + end).st_mode) == 0o660, end

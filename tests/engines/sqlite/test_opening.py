"""Creating, opening and closing the file."""

from __future__ import annotations

import gc
import os
import sqlite3
import stat
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import rota
from engines.sqlite.jobs import JOB, job
from engines.sqlite.storm import open_and_enqueue
from rota.core.models import JobFilter
from rota.engines.sqlite import SqliteEngine
from rota.engines.sqlite import migrations as migrating
from rota.errors import EngineUnavailable, SchemaMismatch, StoreClosed
from support.forks import Fork
from support.wait import PATIENCE

Opening = Callable[..., SqliteEngine]


def test_all_files_belong_to_their_owner_alone(engine: SqliteEngine, tmp_path: Path) -> None:
    old = os.umask(0)
    try:
        engine.queue("queue", {}).enqueue_many([job("x" * 1_000, group=str(number)) for number in range(10_000)])
        for number in range(8):
            engine.queue(str(number), {}).enqueue(JOB)
    finally:
        os.umask(old)

    modes = {entry.name: stat.S_IMODE(entry.stat().st_mode) for entry in tmp_path.iterdir()}
    assert modes == dict.fromkeys(("rota.db", "rota.db-wal", "rota.db-shm", "rota.db-lock"), 0o600)


def test_a_name_that_is_not_utf_8(tmp_path: Path) -> None:
    name = os.fsdecode(b"caf\xe9.db")

    with rota.open(f"sqlite:///{tmp_path}/{name}") as store:
        store.queue("queue").enqueue(1)

    assert name in os.listdir(tmp_path)


def test_the_last_engine_that_closes_leaves_no_log(opening: Opening, path: str) -> None:
    first, second = opening(), opening()
    first.queue("queue", {}).enqueue(JOB)

    first.close()
    assert os.path.exists(path + "-wal")
    second.close()
    assert not os.path.exists(path + "-wal")


def test_an_engine_that_nobody_uses_any_more_is_closed(path: str) -> None:
    store = rota.open(f"sqlite:///{path}")
    connection = store.session.engine.writer._cursor.connection  # type: ignore[attr-defined]

    del store
    gc.collect()
    with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
        connection.total_changes  # noqa: B018


@pytest.mark.parametrize("durability", ["full", "normal"])
def test_durability_decides_when_sqlite_waits_for_the_disk(opening: Opening, durability: str) -> None:
    facts = opening(durability=durability).diagnostics()

    assert facts["durability"] == facts["synchronous"] == durability
    assert facts["quick_check"] == ["ok"]


def test_create_false_creates_no_file(opening: Opening, tmp_path: Path) -> None:
    with pytest.raises(EngineUnavailable, match="does not exist"):
        opening(create=False)
    assert list(tmp_path.iterdir()) == []


def test_create_false_changes_no_other_database(opening: Opening, path: str) -> None:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE customers (id INTEGER)")
    before = Path(path).read_bytes()

    with pytest.raises(EngineUnavailable, match="has no tables of Rota"):
        opening(create=False)
    assert Path(path).read_bytes() == before


def test_a_file_that_is_no_database_is_refused(opening: Opening, path: str) -> None:
    Path(path).write_text("certainly not a database, but long enough to look like one" * 20)
    with pytest.raises(EngineUnavailable, match="not a database"):
        opening()


def test_a_folder_is_refused(opening: Opening, path: str) -> None:
    os.mkdir(path)
    with pytest.raises(EngineUnavailable, match="is a folder: give the path of a file in it"):
        opening()


def test_a_newer_schema_is_refused(opening: Opening, path: str) -> None:
    opening().close()
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE rota_schema SET version = 99")

    with pytest.raises(SchemaMismatch, match=r"version 99.*works with 1.*upgrade"):
        opening()


def test_an_old_sqlite_is_refused(opening: Opening, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 34, 1))
    with pytest.raises(EngineUnavailable, match=r"too old: Rota needs 3\.35\.0"):
        opening()


def test_an_older_file_is_migrated_and_keeps_its_jobs(opening: Opening, monkeypatch: pytest.MonkeyPatch) -> None:
    opening().queue("queue", {}).enqueue(JOB)
    next_version = (*migrating.migrations(), ("ALTER TABLE rota_queues ADD COLUMN note TEXT",))
    monkeypatch.setattr(migrating, "migrations", lambda: next_version)

    engine = opening()

    assert engine.diagnostics()["schema_version"] == 2
    assert engine.queue("queue", {}).stats().pending == 1


def test_a_failed_migration_leaves_nothing(opening: Opening, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    opening().close()
    broken = (*migrating.migrations(), ("CREATE TABLE rota_half (a)", "CREATE TABLE rota_half (a)"))
    monkeypatch.setattr(migrating, "migrations", lambda: broken)

    with pytest.raises(EngineUnavailable, match="rota_half already exists"):
        opening()

    with closing(sqlite3.connect(path)) as connection:
        assert migrating.schema_version(connection) == 1
        assert not connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'rota_half'").fetchall()


def test_ten_processes_open_a_new_file_at_the_same_time(opening: Opening, path: str) -> None:
    start = time.time() + 0.5
    processes = [Fork(open_and_enqueue, path, start) for _ in range(10)]
    for process in processes:
        process.finish()

    rows = opening().queue("queue", {}).jobs(JobFilter(), 20, None)
    assert [row.id for row in rows] == list(range(1, 11))


# -- Closing -----------------------------------------------------------------------------------------------------------


def test_a_closed_engine_says_so(engine: SqliteEngine) -> None:
    """X8"""
    queue = engine.queue("queue", {})
    engine.close()
    engine.close()

    for operation in (
        lambda: queue.enqueue(JOB),
        queue.stats,
        lambda: queue.claim("w", 1, None, None),
        engine.diagnostics,
    ):
        with pytest.raises(StoreClosed):
            operation()


def test_close_waits_for_a_running_operation(engine: SqliteEngine) -> None:
    running, go_on = threading.Event(), threading.Event()
    results: list[str] = []

    def slow(now: int):  # type: ignore[no-untyped-def]
        running.set()
        assert go_on.wait(PATIENCE)
        return "done"
        yield

    operation = threading.Thread(target=lambda: results.append(engine.write(slow)))
    operation.start()
    assert running.wait(PATIENCE)
    closing = threading.Thread(target=engine.close)
    closing.start()
    closing.join(0.05)
    assert closing.is_alive()

    go_on.set()

    closing.join(PATIENCE)
    operation.join(PATIENCE)
    assert results == ["done"]


def test_functions_of_atexit_can_use_the_store(tmp_path: Path) -> None:
    """Python closes the store before them, if they were registered before it was opened."""
    program = """
import asyncio
import atexit

import rota


def enqueue_last():
    opened.queue().enqueue("sync")
    asyncio.run(opened.as_async().queue().enqueue("async"))


atexit.register(enqueue_last)
opened = rota.open("sqlite:///jobs.db")
opened.queue().enqueue("first")
"""
    subprocess.run([sys.executable, "-c", program], check=True, cwd=tmp_path, timeout=PATIENCE)
    with rota.open(f"sqlite:///{tmp_path}/jobs.db") as store:
        assert [job.payload for job in store.queue().jobs()] == ["first", "sync", "async"]

"""A worker's background work does not grow with the number of waiting jobs. Contract: C8, Q12."""

from __future__ import annotations

import re
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

import rota
from rota.client._sync.queue import sweep_jobs
from rota.testing import ManualClock
from rota.worker.maintenance import sweeper
from support.wait import WAIT_TIMEOUT, until

DAY = 86_400
ROWS_READ = """SELECT (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes) + sum(seq_tup_read)
FROM pg_stat_user_tables"""


@pytest.fixture
def url(engine: str, sqlite_file: Path, request: pytest.FixtureRequest) -> str:
    if engine == "sqlite":
        return f"sqlite:///{sqlite_file}?durability=normal"
    return str(request.getfixturevalue("quiet_postgres_url" if engine == "postgresql" else "valkey_url"))


@pytest.fixture
def meter(engine: str, url: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Callable[[], int]:
    """A function that returns the work so far: Valkey's commands, PostgreSQL's rows, or SQLite's steps in twenties."""
    if engine == "valkey":
        valkey = request.getfixturevalue("valkey_server")
        return lambda: int(re.findall(rb"total_commands_processed:(\d+)", valkey.execute("INFO", "stats"))[0])
    if engine == "postgresql":
        server, database = request.getfixturevalue("postgres_server"), url.rsplit("/", 1)[1]

        def count_rows() -> int:
            server.terminate_sessions(database)  # Makes them report their statistics.
            return int(server.execute(ROWS_READ, database)[0][0])

        return count_rows
    ticks, connect = bytearray(), sqlite3.connect

    def connect_with_meter(*args: Any, **kwargs: Any) -> Any:
        connection = connect(*args, **kwargs)
        connection.set_progress_handler(lambda: ticks.append(0), 20)
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect_with_meter)
    return lambda: len(ticks)


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_idle_workers_do_not_read_waiting_jobs(
    url: str, meter: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each worker runs from its start through its first claim, report and sweep."""
    from kombu import Connection

    from rota.contrib.celery import Transport

    swept = set[str]()
    monkeypatch.setattr(sweeper, "sweep_jobs", lambda context: (sweep_jobs(context), swept.add(context.name))[0])

    def native_worker(queue: rota.Queue) -> None:
        app = rota.App(store)
        app.task(name="remind", queue=queue.name)(lambda: None)
        (thread := threading.Thread(target=app.run, daemon=True)).start()
        until(lambda: queue.name in swept)
        app.stop()
        thread.join(WAIT_TIMEOUT)

    def celery_consumer(queue: rota.Queue) -> None:
        with Connection(url, transport=Transport) as connection:
            connection.default_channel.basic_qos(prefetch_count=4)
            connection.default_channel.basic_consume(queue.name, False, print, "idle")
            until(lambda: queue.name in swept)

    def revocation_search(queue: rota.Queue) -> None:
        assert [len(queue.jobs("pending", group=task_id)) for task_id in ("7", "unknown")] == [1, 0]

    def measure(size: int) -> dict[str, int]:
        queue, costs = store.queue(f"reminders-{size}"), {}
        for start in range(0, size, 100):
            keys = map(str, range(start, start + 100))
            queue.enqueue_many(rota.JobSpec({}, delay=DAY, group=key, unique_key=key, unique_for=0.001) for key in keys)
        assert queue.claim_one() is None  # Does the bookkeeping for new groups.
        for activity in native_worker, celery_consumer, revocation_search:
            swept.clear()
            before = meter()
            activity(queue)
            costs[activity.__name__] = meter() - before
        return costs

    with rota.open(url) as store:
        few, many = measure(100), measure(10_000)

    assert all(0 < many[name] < 3 * few[name] + 100 for name in few), (few, many)


@pytest.mark.parametrize("engine", ["sqlite", pytest.param("postgresql", marks=pytest.mark.long)])
def test_sweeps_postpone_the_keys_of_a_backlog_and_delete_them_in_the_end(
    engine: str, url: str, sqlite_file: Path, meter: Callable[[], int]
) -> None:
    def count_keys() -> int:
        with closing(sqlite3.connect(sqlite_file) if engine == "sqlite" else psycopg.connect(url)) as connection:
            table = "rota_unique_keys" if engine == "sqlite" else "rota.unique_keys"
            return len(connection.execute(f"SELECT 1 FROM {table}").fetchall())

    with rota.open(url, clock=(clock := ManualClock(1_000_000))) as store:
        queue = store.queue("mail")
        queue.enqueue_many(rota.JobSpec({}, unique_key=str(key), unique_for=1) for key in range(1_100))
        for _ in range(3):
            clock.advance(10)
            before = meter()
            queue.sweep_expired()
        assert meter() - before < 100
        assert count_keys() == 1_100

        queue.ack_batch(queue.claim_batch(n=1_099))
        clock.advance(600)
        queue.sweep_expired()

        assert count_keys() == 1
        assert queue.find_key("1099")

"""Workers survive lost connections, database restarts and long-held locks."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

import rota
from rota.worker import heartbeat
from support.faults import Faults
from support.postgres import Server
from support.proxy import proxy
from support.valkey import Server as ValkeyServer
from support.wait import FOREVER, until
from support.workers import MEMORY, SQLITE, HandlerApp, WorkerThread, is_empty, logged, record

POSTGRES = pytest.mark.parametrize("engine", ["postgresql"], indirect=True)


def tracking_app(target: str | rota.Store) -> tuple[HandlerApp, list[Any]]:
    worker, starts = HandlerApp(target), list[Any]()

    @worker.handles("q", visibility=3)
    async def handle(payload: Any) -> None:
        starts.append(payload)

    return worker, starts


def test_worker_survives_terminated_sessions(postgres_url: str, postgres_server: Server, running: Any) -> None:
    worker, starts = tracking_app(postgres_url)
    running(worker)
    for payload in ("first", "second"):
        with rota.open(postgres_url) as store:
            store.queue("q").enqueue(payload)
        until(lambda payload=payload: payload in starts)
        postgres_server.terminate_sessions(urlsplit(postgres_url).path.lstrip("/"))


@POSTGRES
def test_worker_survives_dropped_traffic_and_reset_connections(url: str) -> None:
    with proxy(url) as gateway, rota.open(url) as store:
        worker, starts = tracking_app(gateway.url)
        run = WorkerThread(worker)
        queue = store.queue("q")
        queue.enqueue("first")
        until(lambda: "first" in starts)
        gateway.silent = True
        time.sleep(1)
        queue.enqueue("swallowed")
        time.sleep(2)
        assert "swallowed" not in starts
        gateway.silent = False
        gateway.cut()
        until(lambda: "swallowed" in starts)
        run.stop()


@pytest.mark.long
def test_no_job_is_lost_while_sessions_keep_being_terminated(
    postgres_url: str, postgres_server: Server, running: Any
) -> None:
    worker, starts = tracking_app(postgres_url)
    over, database = threading.Event(), urlsplit(postgres_url).path.lstrip("/")

    def terminate_connections() -> None:
        while not over.wait(0.7):
            postgres_server.terminate_sessions(database)

    run = running(worker)
    terminator = threading.Thread(target=terminate_connections)
    store = rota.open(postgres_url)  # Open it first, because opening fails fast if its connection is terminated.
    terminator.start()
    try:
        with store:
            queue = store.queue("q", max_attempts=50)
            for number in range(400):
                # The unique key makes it safe to retry after `OutcomeUnknown`.
                while True:
                    try:
                        queue.enqueue(number, unique_key=f"k{number}", unique_for=600)
                        break
                    except rota.EngineUnavailable, rota.OutcomeUnknown, rota.EngineBusy:
                        time.sleep(0.05)
                time.sleep(0.01)
    finally:
        over.set()
        terminator.join()
    with rota.open(postgres_url) as store:
        until(lambda: is_empty(store.queue("q")))
        assert store.queue("q").stats().dead == 0
    assert run.is_alive()
    assert set(starts) == set(range(400))


@pytest.mark.long
@POSTGRES
def test_worker_can_start_before_its_database(url: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    with proxy(url) as gateway:
        address = gateway.url
    with rota.open(url) as store:
        store.queue("q").enqueue("work")
    worker, starts = tracking_app(address)

    async def give_up() -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(worker.arun(), 0.5)

    asyncio.run(give_up())
    assert worker.health().state == "idle"
    caplog.clear()
    run = WorkerThread(worker)
    until(lambda: any(log.failures >= 4 for log in logged(caplog, "store_unavailable")))
    assert run.is_alive()
    with proxy(url, port=int(urlsplit(address).port or 0)):
        until(lambda: "work" in starts)
        run.stop()
    assert logged(caplog, "store_recovered")


@MEMORY
def test_end_of_an_outage_is_logged_once(store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    Faults(store).fail_times("claim", 3, rota.EngineUnavailable("gone"))
    worker, starts = tracking_app(store)
    store.queue("q").enqueue("work")
    run = running(worker)
    until(lambda: starts)
    run.stop()
    assert [log.service for log in logged(caplog, "store_recovered")] == ["fetcher"]


@pytest.mark.long
@pytest.mark.parametrize("engine", ["postgresql", "valkey"], indirect=True)
@pytest.mark.parametrize("is_pool_stuck", [False, True])
def test_leases_survive_silent_connections(
    engine: str,
    is_pool_stuck: bool,
    request: pytest.FixtureRequest,
    frequent_renewals: None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Contract: K8."""
    monkeypatch.setattr(heartbeat, "TIMEOUT_FRACTION", 0)
    url = request.getfixturevalue("postgres_url" if engine == "postgresql" else "valkey_url")
    proceed = threading.Event()
    with (
        ThreadPoolExecutor() as threads,
        proxy(url) as gateway,
        rota.open(url) as store,
        rota.open(gateway.url, socket_timeout=FOREVER, busy_timeout=FOREVER, pool_size=1) as remote,
    ):
        app, queue = HandlerApp(remote), store.queue("q", max_attempts=1)
        app.handles("q", visibility=60, concurrency=1)(lambda payload: proceed.wait(FOREVER))
        # A poll would get stuck on the silent connection before the heartbeat meets it.
        monkeypatch.setattr("rota.worker.poller.POLL_INTERVAL", FOREVER)
        job_id = queue.enqueue("long")
        run = WorkerThread(app)

        def wait_for_renewals() -> None:
            deadlines: set[float | None] = set()
            until(lambda: deadlines.add(record(queue, job_id).claim_expires_at) or len(deadlines) > 3)

        wait_for_renewals()
        gateway.freeze()
        if is_pool_stuck:
            threads.submit(remote.queues)
        wait_for_renewals()
        gateway.cut()
        proceed.set()
        until(lambda: is_empty(queue))
        run.stop()
        assert queue.stats().dead == 0


@SQLITE
def test_worker_survives_locks_longer_than_the_busy_timeout(url: str, sqlite_file: Path) -> None:
    with rota.open(url, busy_timeout=0.1) as store, rota.open(url, busy_timeout=20) as patient:
        worker, starts = tracking_app(store)
        run = WorkerThread(worker)
        queue = patient.queue("q", max_attempts=50)
        queue.enqueue_many(range(200))
        with closing(sqlite3.connect(sqlite_file, isolation_level=None, timeout=20)) as writer:
            for number in range(200, 205):
                writer.execute("BEGIN IMMEDIATE")
                time.sleep(0.4)
                writer.execute("COMMIT")
                queue.enqueue(number)
        until(lambda: is_empty(queue))
        assert set(starts) == set(range(205))
        assert queue.stats().dead == 0
        run.stop()


@pytest.fixture(params=["postgresql", "valkey"])
def replace_password(request: pytest.FixtureRequest) -> Iterator[tuple[str, Callable[[str], None]]]:
    """The URL of a user whose password is `right`, and a function that changes the password."""
    if request.param == "valkey":
        valkey = ValkeyServer()

        def replace_on_valkey(password: str) -> None:
            valkey.execute("ACL", "SETUSER", "ada", "on", "resetpass", f">{password}", "~*", "&*", "+@all")
            valkey.execute("CLIENT", "KILL", "USER", "ada")

        with closing(valkey):
            yield valkey.url().replace("//", "//ada:right@"), replace_on_valkey
        return
    server = Server()

    def replace(password: str) -> None:
        server.execute(f"ALTER ROLE ada PASSWORD '{password}'")
        server.execute("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'ada'")

    with closing(server):
        rules = server.data / "pg_hba.conf"
        rules.write_text("host all ada 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
        server.execute("CREATE ROLE ada LOGIN SUPERUSER")
        server.stop()
        server.start()
        rota.open(server.dsn(), migrate=True).close()
        yield server.dsn().replace("postgres@", "ada:right@"), replace


@pytest.mark.long
def test_rejected_password_is_fatal_only_at_start_up(
    replace_password: tuple[str, Callable[[str], None]], caplog: pytest.LogCaptureFixture
) -> None:
    """A running worker keeps retrying, because the password may be mid-rotation."""
    url, replace = replace_password
    replace("wrong")
    run = WorkerThread(tracking_app(url)[0])
    run.join()
    assert isinstance(run.error, rota.EngineUnavailable)
    assert "password" in str(run.error)

    replace("right")
    worker, starts = tracking_app(url)
    run = WorkerThread(worker)
    until(lambda: worker.health().state == "working")

    def is_noticed() -> bool:
        # A session that was connecting during the previous change survives it.
        replace("wrong")
        return "store_unavailable" in caplog.text

    until(is_noticed)
    time.sleep(1)
    assert run.is_alive()
    replace("right")
    with rota.open(url) as store:
        store.queue("q").enqueue("work")
    until(lambda: "work" in starts)
    run.stop()

"""The health and metrics endpoints."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import psutil
import pytest

import rota
from rota.worker.observability import health_server
from support.probes import address_of, get, samples, value
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, HandlerApp, WorkerThread

Start = Callable[..., WorkerThread]


@pytest.fixture(autouse=True)
def patient_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a busy machine from looking like a store outage."""
    monkeypatch.setattr(health_server, "PROBE_TIMEOUT", WAIT_TIMEOUT)
    monkeypatch.setattr(health_server, "SCRAPE_TIMEOUT", WAIT_TIMEOUT)


def test_metrics_describe_the_worker_and_its_queues(store: rota.Store, running: Start) -> None:
    worker, proceed = HandlerApp(store, worker_id="w1"), threading.Event()

    @worker.handles("mails", concurrency=4)
    def mail(payload: Any) -> None:
        if payload == "wait":
            proceed.wait(WAIT_TIMEOUT)
        elif payload == "fail":
            raise rota.Fail("no")
        elif payload == "retry":
            raise rota.Retry(delay=1000)

    store.queue("mails").enqueue_many([1, 2, 3, "fail", "retry", "wait"])
    running(worker, health=0)
    address = address_of(worker)
    until(lambda: (queue := worker.health().queues[0]).acked + queue.retried + queue.failed == 5 and queue.running)

    assert get(address, "/healthz")[::2] == (200, "alive\n")
    assert get(address, "/readyz?why")[::2] == (200, "ready\n")
    status, headers, text = get(address, "/metrics")
    assert (status, headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    page = samples(text)
    assert value(page, "rota_worker_info", worker_id="w1", version=rota.__version__) == 1
    assert value(page, "rota_worker_store_up") == 1
    assert value(page, "rota_worker_concurrency", queue="mails") == 4
    assert value(page, "rota_worker_running_jobs", queue="mails") == 1
    assert value(page, "rota_worker_longest_running_seconds", queue="mails") > 0
    for outcome, count in (("ack", 3), ("retry", 1), ("fail", 1), ("release", 0)):
        assert value(page, "rota_worker_jobs_total", queue="mails", task="", outcome=outcome) == count
    assert value(page, "rota_worker_job_duration_seconds_count", queue="mails", task="") == 5
    for state, count in (("pending", 1), ("processing", 1), ("done", 0), ("dead", 1)):
        assert value(page, "rota_queue_jobs", queue="mails", state=state) == count
    proceed.set()


@MEMORY
def test_long_blocked_event_loop_fails_the_liveness_probe(
    store: rota.Store, running: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker, proceed = HandlerApp(store), threading.Event()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        proceed.wait(FOREVER)

    store.queue("q").enqueue(1)
    running(worker, health=0)
    address = address_of(worker)
    until(lambda: worker.health().queues[0].running)
    assert [get(address, "/healthz")[0] for _ in range(2)] == [200, 200]
    with monkeypatch.context() as patched:
        patched.setattr(health_server, "MAX_LOOP_BLOCK", 0)
        assert get(address, "/healthz")[0] == 503
    proceed.set()
    until(lambda: get(address, "/healthz")[0] == 200)


@MEMORY
def test_stopping_worker_is_alive_but_not_ready(store: rota.Store, running: Start) -> None:
    worker, proceed, loops = HandlerApp(store), asyncio.Event(), list[asyncio.AbstractEventLoop]()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        loops.append(asyncio.get_running_loop())
        await proceed.wait()

    store.queue("q").enqueue(1)
    run = running(worker, health=0)
    address = address_of(worker)
    until(lambda: loops)
    worker.stop()
    until(lambda: worker.health().state == "stopping")
    assert get(address, "/healthz")[0] == 200
    assert get(address, "/readyz")[::2] == (503, "not ready: stopping\n")
    loops[0].call_soon_threadsafe(proceed.set)
    run.join()
    assert worker.health_address is None
    with pytest.raises(OSError):
        get(address, "/healthz")


@MEMORY
def test_store_outage_fails_only_the_readiness_probe(
    store: rota.Store, running: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = HandlerApp(store)
    worker.handles("q")(lambda payload: None)
    running(worker, health=0)
    address = address_of(worker)
    assert get(address, "/readyz")[0] == 200

    def unavailable(queue: rota.Queue) -> Any:
        raise rota.EngineUnavailable("gone")

    with monkeypatch.context() as patched:
        patched.setattr(rota.Queue, "stats", unavailable)
        until(lambda: get(address, "/readyz")[::2] == (503, "not ready: the store is unavailable\n"))
        assert get(address, "/healthz")[0] == 200
        page = samples(get(address, "/metrics")[2])
        assert value(page, "rota_worker_store_up") == 0
        assert not [name for name, _ in page if name.startswith("rota_queue")]
    until(lambda: get(address, "/readyz")[0] == 200)


def test_worker_waiting_for_its_store_is_alive_but_not_ready(running: Start) -> None:
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        worker = HandlerApp(f"postgresql://x@127.0.0.1:{nobody.getsockname()[1]}/x?connect_timeout=1")
        worker.handles("q")(lambda payload: None)
        running(worker, health=0)
        address = address_of(worker)
        assert get(address, "/healthz")[0] == 200
        assert get(address, "/readyz")[::2] == (503, "not ready: opening\n")


@MEMORY
def test_unusable_address_prevents_start_up(store: rota.Store) -> None:
    worker = HandlerApp(store)
    worker.handles("q")(lambda payload: None)
    with pytest.raises(ValueError, match="65535"):
        worker.run(health=70_000)
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(RuntimeError, match="cannot listen"):
        worker.run(health=other.getsockname()[1])
    assert worker.health().state == "idle"


@MEMORY
def test_metrics_have_a_task_label_and_wait_times(manual_store: rota.Store, clock: Any, running: Start) -> None:
    app = rota.App(manual_store)
    app.task(name='say "hi"')(lambda: None).using(delay=100).enqueue()
    clock.advance(107)
    running(app, health=0)
    until(lambda: app.health().queues[0].acked)
    page, labels = samples(get(address_of(app), "/metrics")[2]), {"queue": "default", "task": 'say "hi"'}
    assert value(page, "rota_worker_jobs_total", outcome="ack", **labels) == 1
    assert value(page, "rota_worker_job_wait_seconds_sum", **labels) == 7
    assert [value(page, "rota_worker_job_wait_seconds_bucket", le=le, **labels) for le in ("5.0", "10.0")] == [0, 1]


@MEMORY
def test_silent_and_malformed_clients_do_no_harm(store: rota.Store, running: Start, capfd: Any) -> None:
    app = HandlerApp(store)
    app.handles("q")(print)
    running(app, health=0)
    address = address_of(app)
    with socket.create_connection(address), socket.create_connection(address) as garbage:
        garbage.sendall(b"\x16\x03\x01\x02\r\n\r\n")
        status, headers, body = get(address, "/healthz", "HEAD")
        assert (status, headers["X-Content-Type-Options"], body) == (200, "nosniff", "")
        assert get(address, "/../etc/passwd")[0] == 404
        assert get(address, "/healthz", "POST")[0] == 501
    assert capfd.readouterr().err == ""


def test_slow_clients_get_few_descriptors_and_do_not_block_probes(store: rota.Store, running: Start) -> None:
    worker = HandlerApp(store)
    worker.handles("mails")(lambda payload: None)
    running(worker, health=0)
    address, before = address_of(worker), psutil.Process().num_fds()
    with ExitStack() as stack:
        for number in range(200):
            client = stack.enter_context(socket.create_connection(address))
            client.sendall(b"GET /healthz HTTP/1.1\r\nX-Slow: " * (number % 2))

        assert get(address, "/healthz")[0] == 200
        assert psutil.Process().num_fds() - before - 200 < 50

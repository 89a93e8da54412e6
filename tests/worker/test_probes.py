"""``run(health=…)``: what the server says of a worker, and how it ends with the worker."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota.worker import probes
from support.wait import FOREVER, PATIENCE

from .http import address_of, get, samples, value
from .running import Running, Worker, until

Start = Callable[..., Running]
MEMORY = pytest.mark.parametrize("engine", ["memory"], indirect=True)


def test_the_numbers_of_a_worker_and_its_queues(store: rota.Store, running: Start) -> None:
    worker, go_on = Worker(store, worker_id="w1"), threading.Event()

    @worker.handles("mails", concurrency=4)
    def mail(payload: Any) -> None:
        if payload == "wait":
            go_on.wait(PATIENCE)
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
        assert value(page, "rota_worker_jobs_total", queue="mails", outcome=outcome) == count
    assert value(page, "rota_worker_job_duration_seconds_count", queue="mails") == 5
    for state, count in (("pending", 1), ("processing", 1), ("done", 0), ("dead", 1)):
        assert value(page, "rota_queue_jobs", queue="mails", state=state) == count
    go_on.set()


@MEMORY
def test_a_worker_whose_handlers_hang_is_not_healthy(store: rota.Store, running: Start) -> None:
    """Nothing but its end can free their slots."""
    worker, go_on = Worker(store), threading.Event()

    @worker.handles("q", timeout=0.1, concurrency=2)
    def handle(payload: Any) -> None:
        go_on.wait(FOREVER)

    queue = store.queue("q", max_attempts=1)
    queue.enqueue(1)
    running(worker, health=0)
    address = address_of(worker)
    until(lambda: worker.health().queues[0].overdue == 1)
    assert get(address, "/healthz")[0] == 200
    queue.enqueue(2)
    until(lambda: worker.health().queues[0].overdue == 2)
    assert get(address, "/healthz")[::2] == (
        503,
        "stuck: all handlers of queue 'q' are overdue and cannot be ended\n",
    )
    go_on.set()
    until(lambda: get(address, "/healthz")[0] == 200)


@MEMORY
def test_a_worker_whose_event_loop_is_blocked_for_long_is_not_healthy(
    store: rota.Store, running: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No other async function runs meanwhile, and none has a timeout that is over."""
    worker, go_on = Worker(store), threading.Event()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        go_on.wait(FOREVER)

    store.queue("q").enqueue(1)
    running(worker, health=0)
    address = address_of(worker)
    until(lambda: worker.health().queues[0].running)
    assert [get(address, "/healthz")[0] for _ in range(2)] == [200, 200]
    with monkeypatch.context() as patched:
        patched.setattr(probes, "_LONGEST_BLOCK", 0)
        assert get(address, "/healthz")[::2] == (503, "stuck: a function has blocked the event loop for 0 seconds\n")
    go_on.set()
    until(lambda: get(address, "/healthz")[0] == 200)


@MEMORY
def test_a_stopping_worker_is_alive_but_not_ready(store: rota.Store, running: Start) -> None:
    worker, go_on, loops = Worker(store), asyncio.Event(), list[asyncio.AbstractEventLoop]()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        loops.append(asyncio.get_running_loop())
        await go_on.wait()

    store.queue("q").enqueue(1)
    run = running(worker, health=0)
    address = address_of(worker)
    until(lambda: loops)
    worker.stop()
    until(lambda: worker.health().state == "stopping")
    assert get(address, "/healthz")[0] == 200
    assert get(address, "/readyz")[::2] == (503, "not ready: stopping\n")
    loops[0].call_soon_threadsafe(go_on.set)
    run.join()
    assert worker.health_address is None
    with pytest.raises(OSError):
        get(address, "/healthz")


@MEMORY
def test_a_store_that_does_not_answer(store: rota.Store, running: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    worker = Worker(store)
    worker.handles("q")(lambda payload: None)
    running(worker, health=0)
    address = address_of(worker)
    assert get(address, "/readyz")[0] == 200

    def unavailable(queue: rota.Queue) -> Any:
        raise rota.EngineUnavailable("gone")

    with monkeypatch.context() as patched:
        patched.setattr(rota.Queue, "stats", unavailable)
        until(lambda: get(address, "/readyz")[::2] == (503, "not ready: the store does not answer\n"))
        assert get(address, "/healthz")[0] == 200
        page = samples(get(address, "/metrics")[2])
        assert value(page, "rota_worker_store_up") == 0
        assert not [name for name, _ in page if name.startswith("rota_queue")]
    until(lambda: get(address, "/readyz")[0] == 200)


def test_a_store_that_cannot_be_opened_yet(running: Start) -> None:
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        worker = Worker(f"postgresql://x@127.0.0.1:{nobody.getsockname()[1]}/x?connect_timeout=1")
        worker.handles("q")(lambda payload: None)
        running(worker, health=0)
        address = address_of(worker)
        assert get(address, "/healthz")[0] == 200
        assert get(address, "/readyz")[::2] == (503, "not ready: opening\n")


@MEMORY
def test_an_address_that_cannot_be_used(store: rota.Store) -> None:
    """Nothing runs that could not be observed."""
    worker = Worker(store)
    worker.handles("q")(lambda payload: None)
    with pytest.raises(ValueError, match="65535"):
        worker.run(health=70_000)
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(RuntimeError, match="cannot listen"):
        worker.run(health=other.getsockname()[1])
    assert worker.health().state == "idle"

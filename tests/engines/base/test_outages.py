"""Lost, silent and refused connections. Contract: E."""

from __future__ import annotations

import gc
import math
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

import rota
from rota.engines.postgres import pool
from support.proxy import Proxy, proxy
from support.wait import FOREVER, WAIT_TIMEOUT, until


def payloads(queue: Any) -> list[Any]:
    return [job.payload for job in queue.jobs()]


def fill_pool(store: Any, network: Proxy) -> None:
    with ThreadPoolExecutor(8) as threads:
        until(lambda: list(threads.map(store.queue("mail").get_job, range(1, 50))) and network.open_connections >= 3)


def test_connection_closed_while_idle_is_replaced(network: Proxy, open_store: Callable[..., Any]) -> None:
    queue = open_store(network.url).queue("mail")
    queue.stats()
    network.cut()

    queue.enqueue("job")

    assert payloads(queue) == ["job"]


@pytest.mark.parametrize("url", ["postgres"], indirect=True)
def test_call_is_not_blamed_for_an_earlier_connection_attempt(network: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts, connect = list[None](), pool.connect

    def connect_slowly(*args: Any) -> Any:
        attempts.append(None)
        time.sleep(0.5)
        if len(attempts) == 1:
            raise rota.EngineUnavailable("the outage has just ended")
        return connect(*args)

    with rota.open(network.url, pool_size=1) as store, ThreadPoolExecutor() as threads:
        monkeypatch.setattr(pool, "connect", connect_slowly)
        network.cut()
        threads.submit(store.queues)
        until(lambda: attempts)

        assert store.queue("mail").enqueue("job")


def test_write_is_not_repeated_after_a_lost_reply(network: Proxy, open_store: Callable[..., Any]) -> None:
    queue = open_store(network.url).queue("mail")
    queue.enqueue("first")
    for payload, key in ("without key", None), ("with key", "key"):
        network.cut_reply_to = lambda data: b'"with' in data
        with pytest.raises(rota.OutcomeUnknown, match="may or may not have happened"):
            queue.enqueue(payload, unique_key=key)
    queue.enqueue("with key", unique_key="key")

    assert payloads(queue) == ["first", "without key", "with key"]


def test_only_a_call_that_takes_a_key_advises_one(network: Proxy, open_store: Callable[..., Any]) -> None:
    transport = open_store(network.url).transport("events")
    transport.claim()

    network.cut_reply_to = lambda data: b"deposit" in data
    with pytest.raises(rota.OutcomeUnknown, match="a unique_key with unique_for makes a retry safe"):
        transport.publish("a", "deposit", unique_key="key", unique_for=300)
    assert transport.ack(transport.claim())
    transport.publish("a", "deposit", unique_key="key", unique_for=300)
    assert transport.claim() is None

    network.cut_reply_to = lambda data: b"deposit" in data
    with pytest.raises(rota.OutcomeUnknown, match=r"may or may not have happened$"):
        transport.publish_many([("a", "deposit")])


def test_read_is_repeated_after_a_lost_reply(network: Proxy, open_store: Callable[..., Any]) -> None:
    queue = open_store(network.url).queue("mail")
    queue.enqueue("job")
    network.cut_reply_to = lambda data: b"mail" in data

    assert payloads(queue) == ["job"]
    assert network.cut_reply_to is None


def test_first_call_after_an_outage_succeeds(url: str, network: Proxy, caplog: pytest.LogCaptureFixture) -> None:
    with rota.open(network.url) as store:
        queue = store.queue("mail")
        network.close()
        for _ in range(3):
            with pytest.raises(rota.EngineUnavailable, match=r"refused.*nothing was changed") as caught:
                queue.enqueue("during")
            assert not caught.value.permanent
        with proxy(url, network.port):
            queue.enqueue("after")
            assert payloads(queue) == ["after"]
    assert not caplog.records


@pytest.mark.long
def test_one_timeout_replaces_all_silent_connections(network: Proxy) -> None:
    with rota.open(network.url, socket_timeout=2, pool_size=3) as store:
        queue = store.queue("mail")
        queue.enqueue("before")
        fill_pool(store, network)
        network.freeze()
        # It succeeds only if it gets a connection that was still being opened.
        with suppress(rota.OutcomeUnknown):
            queue.enqueue("unknown", unique_key="key")
        queue.enqueue("unknown", unique_key="key")

        assert payloads(queue) == ["before", "unknown"]


@pytest.mark.long
def test_every_call_times_out_on_a_silent_server(network: Proxy) -> None:
    timeouts = {"socket_timeout": 2, "connect_timeout": 2}
    with rota.open(network.url, **timeouts) as store:
        tx = store.transaction().__enter__()
        store.queue("mail").enqueue("job", tx=tx)
        network.silent = True
        with pytest.raises(rota.OutcomeUnknown):
            tx.__exit__(None, None, None)
        calls = [
            store.queues,
            lambda: store.listen("news"),
            lambda: rota.open(network.url, connect_timeout=2, socket_timeout=FOREVER),
        ]
        with ThreadPoolExecutor() as threads:
            for future in [threads.submit(call) for call in calls]:
                assert isinstance(future.exception(WAIT_TIMEOUT), rota.EngineUnavailable)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["freeze", "cut"])
def test_worker_recovers_without_a_restart(url: str, network: Proxy, fault: str) -> None:
    seen: set[int] = set()
    app = rota.App(network.url, socket_timeout=2)
    app.queue("mail", visibility=3)

    @app.handler("mail")
    def handle(job: Any) -> None:
        seen.add(job.payload)

    with rota.open(url) as producer, ThreadPoolExecutor() as threads:
        queue = producer.queue("mail", max_attempts=math.inf)
        worker = threads.submit(app.run)
        try:
            for start in (0, 200):
                queue.enqueue_many(range(start, start + 200))
                until(lambda start=start: len(seen) > start)
                getattr(network, fault)()
            until(lambda: len(seen) == 400 and not queue.jobs())
        finally:
            app.stop()
        worker.result()
    app.close()


def test_pool_size_limits_the_connections(network: Proxy) -> None:
    with rota.open(network.url, pool_size=2) as store, ThreadPoolExecutor(8) as threads:
        assert len(set(threads.map(store.queue("mail").enqueue, range(100)))) == 100
        assert network.connections <= 2


def test_exhausted_pool_raises_engine_busy(network: Proxy) -> None:
    with rota.open(network.url, pool_size=1, busy_timeout=0.1) as store, ThreadPoolExecutor() as threads:
        network.freeze()
        calls = [threads.submit(store.queues) for _ in range(2)]
        (first,) = until(lambda: [call for call in calls if call.done()])
        network.cut()

        with pytest.raises(rota.EngineBusy, match="pool_size"):
            first.result()


@pytest.mark.long
def test_idle_store_shrinks_to_two_connections(network: Proxy) -> None:
    """One is the listener's. Threads that make occasional calls at the same instant share the other."""
    with rota.open(network.url, pool_size=3) as store, ThreadPoolExecutor(3) as threads:
        fill_pool(store, network)
        store.listen("news")

        def has_shrunk() -> bool:
            time.sleep(0.5)
            list(threads.map(store.queue("mail").get_job, [1, 2, 3]))
            return network.open_connections == 2

        until(has_shrunk)


def test_closed_stores_leak_nothing(url: str, open_store: Callable[..., Any]) -> None:
    def use_store() -> None:
        store = open_store(url)
        store.listen("news")
        with store.transaction() as tx:
            tx.notify("news")
        store.close()

    use_store()
    threads, descriptors = threading.active_count(), len(os.listdir("/dev/fd"))
    for _ in range(5):
        use_store()

    until(lambda: threading.active_count() <= threads + 2 and len(os.listdir("/dev/fd")) <= descriptors)


def test_dropped_store_closes_its_connections(network: Proxy) -> None:
    rota.open(network.url).queues()

    until(lambda: (gc.collect(), network.open_connections)[1] == 0)

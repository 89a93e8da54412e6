"""Wake-ups and channels between stores. Contract: X6, X7."""

from __future__ import annotations

import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import rota
from rota.utils.notifier import ThreadWaiter, queue_address
from support.proxy import Proxy, proxy
from support.wait import FOREVER, WAIT_TIMEOUT, until


@pytest.fixture(autouse=True)
def no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.client._sync.leases.POLL_INTERVAL", FOREVER)


def is_listening(store: Any) -> bool:
    return store.session.notifier.state == "listening"


def test_enqueue_wakes_a_claim_in_another_store(url: str) -> None:
    with ThreadPoolExecutor() as threads, rota.open(url) as worker, rota.open(url) as producer:
        for number in range(5):
            claim = threads.submit(worker.queue("mail").claim_one, wait=FOREVER)
            until(lambda: is_listening(worker))
            producer.queue("mail").enqueue(number)
            assert claim.result(WAIT_TIMEOUT).payload == number


def test_waiters_are_woken_after_an_outage(url: str, network: Proxy) -> None:
    with rota.open(network.url) as worker:
        waiter = ThreadWaiter(queue_address("mail"))
        worker.session.notifier.add(waiter)
        waiter.wait(FOREVER)
        network.close()
        until(lambda: not is_listening(worker))
        with proxy(url, network.port):
            waiter.wait(FOREVER)
            assert is_listening(worker)


@pytest.mark.parametrize("fault", ["cut", pytest.param("freeze", marks=pytest.mark.long)])
def test_listener_reconnects(url: str, network: Proxy, fault: str) -> None:
    with rota.open(network.url, socket_timeout=2) as store, rota.open(url) as sender, ThreadPoolExecutor() as threads:
        received = threads.submit(next, store.listen("news", timeout=WAIT_TIMEOUT))
        getattr(network, fault)()

        until(lambda: sender.notify("news", "back") or received.done())

        assert received.result() == "back"


def test_channel_payloads_arrive_unchanged(url: str) -> None:
    channel = "Ä \U0001f600'\";--%s{}" + "x" * 200
    payloads = ["", None, "same", "same", "x" * 100_000, "ü" * 100_000, "+1:%s {schema} ' \" \\ \n"]
    with rota.open(url) as receiver, rota.open(url) as sender:
        listener = receiver.listen(channel, timeout=WAIT_TIMEOUT)
        with sender.transaction() as tx:
            for payload in payloads[:5]:
                tx.notify(channel, payload)
        for payload in payloads[5:]:
            sender.notify(channel, payload)

        assert [next(listener) for _ in payloads] == payloads


@pytest.mark.long
def test_unrelated_notifications_do_not_accumulate(url: str) -> None:
    with rota.open(url) as store:
        listener = store.listen("news", timeout=WAIT_TIMEOUT)
        tracemalloc.start()
        try:
            for _ in range(2000):
                store.notify("other", "x" * 5000)
            store.notify("news", "end")
            assert next(listener) == "end"
            assert tracemalloc.get_traced_memory()[0] < 2_000_000
        finally:
            tracemalloc.stop()

"""Wake-ups and channels between stores (X6, X7)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

import rota
from rota.engines.postgres import listener as listening
from rota.errors import EngineUnavailable
from support.pooler import pooler
from support.postgres import Server
from support.proxy import proxy


@pytest.fixture
def in_thread() -> Iterator[Callable[..., Future[Any]]]:
    with ThreadPoolExecutor() as pool:
        yield pool.submit


@pytest.fixture(autouse=True)
def no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let only wake-ups find jobs."""
    monkeypatch.setattr("rota.client._sync.waiting.POLL", 60.0)


def wait_until(condition: Callable[[], Any]) -> None:
    give_up_at = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < give_up_at
        time.sleep(0.005)


def state(store: Any) -> str:
    return str(store.session.notifier.state)


def test_enqueue_wakes_a_claim_in_another_store(postgres_url: str, in_thread: Callable[..., Future[Any]]) -> None:
    with rota.open(postgres_url) as worker, rota.open(postgres_url) as producer:
        for number in range(5):
            claim = in_thread(worker.queue("mail").claim_one, wait=60)
            wait_until(lambda: state(worker) == "listening")
            producer.queue("mail").enqueue(number)
            assert claim.result(30).payload == number


def test_nothing_is_sent_while_nobody_listens(postgres_url: str, in_thread: Callable[..., Future[Any]]) -> None:
    with rota.open(postgres_url) as producer:
        send = producer.session.notifier._send
        assert not send(["q:mail"])
        with rota.open(postgres_url) as worker:
            claim = in_thread(worker.queue("mail").claim_one, wait=0.5)
            wait_until(lambda: state(worker) == "listening")
            assert send(["q:mail"])
            assert claim.result(30) is None
        wait_until(lambda: not send(["q:mail"]))


def test_listener_that_was_disconnected_looks_again(
    postgres_url: str, postgres_server: Server, in_thread: Callable[..., Future[Any]]
) -> None:
    """What was enqueued meanwhile is found."""
    with rota.open(postgres_url) as worker, rota.open(postgres_url) as producer:
        claim = in_thread(worker.queue("mail").claim_one, wait=60)
        wait_until(lambda: state(worker) == "listening")
        producer.session.notifier.notifies = False
        producer.queue("mail").enqueue("job")
        postgres_server.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE '%advisory_lock_shared%'"
            f" AND datname = '{postgres_url.rsplit('/', 1)[1]}' AND pid <> pg_backend_pid()"
        )
        assert claim.result(30).payload == "job"


def test_silent_connection_of_the_listener_is_replaced(
    postgres_url: str, in_thread: Callable[..., Future[Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rota.engines.base.listener.TEST_EVERY", 0.2)
    monkeypatch.setattr("rota.engines.base.listener.PATIENCE", 0.2)
    with (
        proxy(postgres_url) as network,
        rota.open(postgres_url, listen_url=network.url) as worker,
        rota.open(postgres_url) as producer,
    ):
        claim = in_thread(worker.queue("mail").claim_one, wait=60)
        wait_until(lambda: state(worker) == "listening")
        network.silent = True
        producer.queue("mail").enqueue("job")
        wait_until(lambda: state(worker) != "listening")
        network.silent = False
        assert claim.result(30).payload == "job"


def test_channels(postgres_url: str) -> None:
    name = "Ä \U0001f600'\";--%s{}" + "x" * 200
    payloads = ["", None, "same", "same", "x" * 7000, "ü" * 3500, "%s {schema} ' \" \\ \n"]
    with (
        rota.open(postgres_url) as one,
        rota.open(postgres_url, notify=False) as two,
        rota.open(postgres_url) as sender,
    ):
        listeners = [one.listen(name, timeout=30), two.listen(name, timeout=30)]
        with sender.transaction() as tx:
            for payload in payloads[:4]:
                tx.notify(name, payload)
        for payload in payloads[4:]:
            sender.notify(name, payload)
        for listener in listeners:
            assert [next(listener) for _ in payloads] == payloads


def test_pooler_in_transaction_mode(
    postgres_url: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Everything works but notifications, and the log says once what to do."""
    monkeypatch.setattr(listening, "_OWN_NOTIFICATION_LIMIT", 0.1)
    monkeypatch.setattr("rota.client._sync.waiting.POLL", 0.1)
    with pooler(postgres_url) as between, rota.open(between.url) as store:
        queue = store.queue("mail")
        with store.transaction() as tx:
            queue.enqueue("job", tx=tx)
        assert queue.claim_one(wait=30).ack()
        with pytest.raises(EngineUnavailable, match="listen_url"):
            store.listen("news")
        assert len([record for record in caplog.records if "listen_url" in record.message]) == 1
        with rota.open(between.url, listen_url=postgres_url) as other:
            listener = other.listen("news", timeout=30)
            other.notify("news", "heard")
            assert next(listener) == "heard"


def test_only_jobs_that_calls_wait_for_cause_notifications(
    postgres_url: str, in_thread: Callable[..., Future[Any]]
) -> None:
    """One for each transaction. Contract: Q16."""
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url, autocommit=True) as other:
        other.execute("LISTEN rota_rota")
        queue = store.queue("mail", keep_done=60)
        ids = queue.enqueue_many(range(6))
        jobs = queue.claim_batch("worker", 6)
        results = [in_thread(queue.result, job_id, wait=60) for job_id in ids[:2]]
        wait_until(lambda: other.execute("SELECT count(*) FROM rota.awaited").fetchone() == (2,))

        assert jobs[5].ack()
        assert queue.ack_batch(jobs[:5], "worker") == 5
        other.execute("NOTIFY rota_rota, 'end'")

        received = []
        for notification in other.notifies(timeout=60):
            if notification.payload == "end":
                break
            received.append(notification.payload)
        assert [text for text in received if text.startswith("j")] == [f"j{ids[0]} {ids[1]}"]
        assert [result.result(30) for result in results] == [None, None]
        assert other.execute("SELECT count(*) FROM rota.awaited").fetchone() == (0,)

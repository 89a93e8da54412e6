"""When PostgreSQL notifications are sent, and what happens behind a pooler. Contract: X6, X7."""

from __future__ import annotations

import random
from collections.abc import Generator
from contextvars import Context
from itertools import count, takewhile
from typing import Any

import psycopg
import pytest

import rota
from support.pooler import pooler
from support.proxy import proxy
from support.wait import WAIT_TIMEOUT, until


def received(connection: psycopg.Connection[Any]) -> list[str]:
    """Return all notifications sent so far."""
    connection.execute("NOTIFY rota_rota, 'end'")
    return list(takewhile("end".__ne__, (notify.payload for notify in connection.notifies(timeout=WAIT_TIMEOUT))))


def test_no_wakeup_is_sent_while_no_store_listens(postgres_url: str) -> None:
    with psycopg.connect(postgres_url, autocommit=True) as observer:
        observer.execute("LISTEN rota_rota")
        with rota.open(postgres_url) as producer:
            producer.queue("mail").enqueue("job")

        assert received(observer) == []


def test_only_awaited_jobs_notify_when_they_finish(postgres_url: str) -> None:
    """Contract: Q16."""
    with (
        rota.open(postgres_url) as store,
        psycopg.connect(postgres_url, autocommit=True) as observer,
    ):
        observer.execute("LISTEN rota_rota")
        queue = store.queue("mail", keep_done=60)
        ids = queue.enqueue_many(range(6))
        for job_id in ids[:2]:
            queue.context.engine.watch(job_id)

        assert queue.ack_batch(queue.claim_batch("worker", 6), "worker") == 6

        assert [message for message in received(observer) if message[0] == "j"] == [f"j{ids[0]} {ids[1]}"]


def test_transaction_pooler_is_reported_once(
    postgres_url: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("rota.engines.postgres.notifier.PROBE_TIMEOUT", 0.1)
    with pooler(postgres_url) as pooled, rota.open(pooled.url) as store:
        for _ in range(2):
            with pytest.raises(rota.EngineUnavailable, match=r"set listen_url= to the server's direct address$"):
                store.listen("news")
        store.queue("mail").enqueue("job", delay=0.1)

        assert store.queue("mail").claim_one(wait=WAIT_TIMEOUT)
    assert caplog.text.count("listen_url") == 1


@pytest.mark.parametrize("notify", [True, False])
def test_listen_url_bypasses_the_pooler(postgres_url: str, notify: bool) -> None:
    with pooler(postgres_url) as pooled, rota.open(pooled.url, listen_url=postgres_url, notify=notify) as store:
        listener = store.listen("news", timeout=WAIT_TIMEOUT)
        store.notify("news", "hello")

        assert next(listener) == "hello"


def test_outsider_can_neither_read_nor_forge_notifications(postgres_url: str) -> None:
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url, autocommit=True) as outsider:
        # This predefined role has no privileges on any table.
        outsider.execute("SET ROLE pg_signal_backend; LISTEN rota_rota")
        store.notify("news", "secret 1")
        listener = store.listen("news", timeout=WAIT_TIMEOUT)
        store.notify("news", "secret 2")
        assert next(listener) == "secret 2"

        overheard = received(outsider)
        for message in [*overheard, *(f"{each}+forged" for each in overheard), "", "n", "n1", "jx"]:
            outsider.execute("SELECT pg_notify('rota_rota', %s)", [message])
        store.notify("news", "end")

        assert next(listener) == "end"
        assert not any("secret" in message for message in overheard)


def test_listeners_receive_what_commits_after_they_start(postgres_url: str, seed: int) -> None:
    """Once and in commit order, however transactions overlap, and although the listener's connection breaks."""
    rng = random.Random(seed)
    with proxy(postgres_url) as network, rota.open(postgres_url, listen_url=network.url) as store:
        committed: list[str] = []
        listeners = []

        def sender(name: int) -> Generator[None]:
            for number in count():
                payloads = [f"{name}.{number}.{index}" for index in range(rng.randint(1, 4))]
                if len(payloads) == 1:
                    store.notify("news", payloads[0])
                else:
                    with store.transaction() as tx:
                        for payload in payloads:
                            tx.notify("news", payload)
                            yield
                committed.extend(payloads)
                yield

        # Each sender has its own context, as a thread would, so that it is not inside the others' transactions.
        senders = [(Context(), sender(name)) for name in range(4)]
        for step in range(200):
            if step % 25 == 0 and step < 150:
                listeners.append((store.listen("news", timeout=WAIT_TIMEOUT), len(committed)))
            elif step == 150:
                network.cut()
            context, steps = rng.choice(senders)
            context.run(next, steps)
        for context, steps in senders:
            context.run(steps.close)  # Rolls back.
        store.notify("news", "end")

        for listener, start in listeners:
            assert list(takewhile("end".__ne__, listener)) == committed[start:]


AGE_NOTIFICATIONS = "UPDATE rota.notifications SET sent_at = sent_at - interval '61 seconds'"


def test_notification_outlasts_a_long_transaction(postgres_url: str) -> None:
    with rota.open(postgres_url) as store:
        listener = store.listen("news", timeout=WAIT_TIMEOUT)
        with store.transaction() as tx:
            tx.notify("news", "late")
            tx.connection.execute(AGE_NOTIFICATIONS)

        assert next(listener) == "late"


@pytest.mark.parametrize("survivor", ["sender", "listener", "sweeper"])
def test_old_notifications_are_deleted(postgres_url: str, survivor: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.engines.postgres.channels.PRUNE_INTERVAL", 0.01)
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url, autocommit=True) as db:
        listener = store.listen("news", timeout=WAIT_TIMEOUT) if survivor == "listener" else iter(["old"])
        with rota.open(postgres_url) as other:
            (store if survivor == "sender" else other).notify("news", "old")
        assert next(listener) == "old"

        db.execute(f"{AGE_NOTIFICATIONS}; INSERT INTO rota.notifications (channel, payload) VALUES ('news', 'recent')")
        if survivor == "sweeper":
            store.queue("mail").sweep_expired()

        until(lambda: db.execute("SELECT payload FROM rota.notifications").fetchall() == [("recent",)])

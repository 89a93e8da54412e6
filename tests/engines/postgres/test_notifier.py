"""When PostgreSQL notifications are sent, and what happens behind a pooler. Contract: X6, X7."""

from __future__ import annotations

from itertools import takewhile
from typing import Any

import psycopg
import pytest

import rota
from support.pooler import pooler
from support.wait import WAIT_TIMEOUT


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
            with pytest.raises(rota.EngineUnavailable, match="listen_url"):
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

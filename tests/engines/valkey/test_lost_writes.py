"""A server that loses its latest writes, as in a failover to a lagging replica."""

from __future__ import annotations

from typing import Any

import pytest
import redis

import rota
from rota.model.rows import Settlement
from support.reserved_ids import ids_of, reserve
from support.valkey import Server


def test_a_restored_snapshot_reuses_no_id_or_token() -> None:
    """Contract: C10."""
    server = Server()
    try:
        with rota.open(server.url()) as store:
            queue = store.queue("mail", keep_done=60)
            queue.enqueue_many(range(20))
            server.execute("SAVE")
            stale = queue.claim_batch("worker", 20)
            lost = queue.enqueue_many(range(20)) + ids_of(reserve(queue, *range(20)))
            server.crash()
            server.start()

            assert queue.stats().pending == 20
            assert_nothing_is_reused(queue, stale, lost)
    finally:
        server.close()


def test_a_promoted_replica_reuses_no_id_or_token_of_the_old_primary() -> None:
    """Contract: C10."""
    primary = Server()
    replica = primary.start_replica()
    try:
        with rota.open(primary.url() + "&replicas=1") as store:
            store.queue("mail", keep_done=60).enqueue_many(range(20))
        replica.execute("REPLICAOF", "NO", "ONE")

        with rota.open(primary.url()) as old, rota.open(replica.url()) as new:
            stale = old.queue("mail").claim_batch("worker", 20)
            lost = old.queue("mail").enqueue_many(range(20))
            assert_nothing_is_reused(new.queue("mail", keep_done=60), stale, lost)
    finally:
        replica.close()
        primary.close()


def test_a_transport_is_declared_again_after_a_flush(valkey_url: str) -> None:
    with rota.open(valkey_url) as consumer, rota.open(valkey_url) as producer, redis_client(valkey_url) as client:
        events, plain = consumer.transport("orders"), producer.queue("orders")
        assert events.claim() is None
        client.flushdb()
        assert events.claim() is None
        plain.enqueue_many([rota.JobSpec(number, group="a") for number in range(3)])
        assert [lease.event for lease in events.claim_batch("worker", 3)] == [0]

        client.flushdb()
        plain.enqueue_many([rota.JobSpec(number, group="a") for number in range(3)])
        with pytest.raises(ValueError, match="transport"):
            events.claim()
        assert plain.stats().processing == 0


def redis_client(url: str) -> redis.Redis:
    return redis.Redis.from_url(url.replace("valkey://", "redis://").partition("?")[0])


def assert_nothing_is_reused(queue: Any, stale_jobs: list[Any], lost_ids: list[int]) -> None:
    assert len(queue.claim_batch("worker", 20)) == len(stale_jobs) == 20
    assert not any(queue.context.engine.settle([Settlement(job.claim, "ack") for job in stale_jobs]))
    assert set(queue.enqueue_many(range(20))).isdisjoint(lost_ids)

"""Replication and Sentinel failover. Contract: C11, E."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
import redis

import rota
from support.valkey import Sentinel, Server
from support.wait import WAIT_TIMEOUT, until


@pytest.fixture
def primary() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


@pytest.fixture
def replica(primary: Server) -> Iterator[Server]:
    with closing(primary.start_replica()) as server:
        yield server


@pytest.fixture
def sentinel(primary: Server, replica: Server) -> Iterator[Sentinel]:
    with closing(Sentinel(primary)) as server:
        yield server


def payloads(server: Server) -> list[object]:
    with rota.open(server.url()) as store:
        return [job.payload for job in store.queue("mail").jobs()]


def enqueue_replicated(primary: Server) -> None:
    with rota.open(primary.url(), replicas=1) as store:
        store.queue("mail").enqueue("before")


def test_only_replicated_writes_are_confirmed(
    primary: Server, replica: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    with rota.open(primary.url(), replicas=1) as store:
        queue = store.queue("mail")
        queue.enqueue("confirmed")
        replica.execute("REPLICAOF", "NO", "ONE")
        monkeypatch.setattr("rota.engines.valkey.executor.REPLICATION_TIMEOUT", 0.05)
        with pytest.raises(rota.OutcomeUnknown, match="0 of 1 replicas"):
            queue.enqueue("lost")

        assert queue.stats().pending == 2
    assert payloads(replica) == ["confirmed"]


def test_ways_to_address_sentinels(primary: Server, sentinel: Sentinel) -> None:
    sentinel.execute("ACL", "SETUSER", "default", ">s3cret")
    live, dead = f"127.0.0.1:{sentinel.port}", "127.0.0.1:1"
    manager = redis.Sentinel([("127.0.0.1", sentinel.port)], sentinel_kwargs={"password": "s3cret"})
    with (
        manager.sentinels[0],
        rota.open(f"redis+sentinel://{dead},{live}/mymaster/2?sentinel_password=s3cret") as native,
        rota.open(
            f"sentinel://{dead}/2;sentinel://{live}/2", master_name="mymaster", sentinel_password="s3cret"
        ) as celery,
        rota.open(manager.master_for("mymaster", db=2)) as own_client,
        rota.open(primary.url(2)) as direct,
    ):
        for store in native, celery, own_client:
            store.queue("mail").enqueue("job")

        assert direct.queue("mail").stats().pending == 3


def test_unknown_master_name(sentinel: Sentinel) -> None:
    with pytest.raises(rota.EngineUnavailable, match="'other'"):
        rota.open(sentinel.url().replace("mymaster", "other"), connect_timeout=0.1)


def test_call_waits_for_the_election(primary: Server, replica: Server, sentinel: Sentinel) -> None:
    enqueue_replicated(primary)
    with rota.open(sentinel.url(), connect_timeout=WAIT_TIMEOUT) as store:
        sentinel.crash_primary()
        store.queue("mail").enqueue("after")

    assert payloads(replica) == ["before", "after"]


def test_write_refused_by_a_demoted_primary_is_retried(primary: Server, replica: Server, sentinel: Sentinel) -> None:
    enqueue_replicated(primary)
    with rota.open(sentinel.url()) as store:
        replica.execute("REPLICAOF", "NO", "ONE")
        sentinel.execute("SENTINEL", "REMOVE", "mymaster")
        sentinel.execute("SENTINEL", "MONITOR", "mymaster", "127.0.0.1", replica.port, 1)
        primary.execute("REPLICAOF", "127.0.0.1", replica.port)

        store.queue("mail").enqueue("after")

    assert payloads(replica) == ["before", "after"]


def test_writes_leave_an_old_primary_that_still_accepts_them(replica: Server, sentinel: Sentinel) -> None:
    with rota.open(sentinel.url()) as store:
        replica.execute("REPLICAOF", "NO", "ONE")
        sentinel.execute("SENTINEL", "REMOVE", "mymaster")
        sentinel.execute("SENTINEL", "MONITOR", "mymaster", "127.0.0.1", replica.port, 1)

        until(lambda: store.queue("mail").enqueue("after") and payloads(replica))

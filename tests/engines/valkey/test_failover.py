"""Replicas that take over, and the sentinels that decide it."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

import rota
from rota.engines.valkey.address import read_address
from rota.engines.valkey.partitions import key_prefix
from support.valkey import Sentinel, Server
from support.wait import FOREVER, until


@pytest.fixture
def primary() -> Iterator[Server]:
    server = Server()
    yield server
    server.close()


@pytest.fixture
def replica(primary: Server) -> Iterator[Server]:
    server = primary.start_replica()
    yield server
    server.close()


@pytest.fixture
def sentinel(primary: Server, replica: Server) -> Iterator[Sentinel]:
    sentinel = Sentinel(primary)
    yield sentinel
    sentinel.close()


def is_replica(server: Server) -> bool:
    """A server that changes its role ends all connections."""
    with suppress(ConnectionError):
        return bool(server.execute("ROLE")[0] == b"slave")
    return False


# -- Replicas ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("replicas", [0, 1])
def test_what_has_reached_a_replica_survives(primary: Server, replica: Server, replicas: int) -> None:
    """The old primary still answers after the replica has taken over. Contract: C11."""
    confirmed: list[int] = []

    def enqueue() -> None:
        with rota.open(f"{primary.url()}&replicas={replicas}") as store:
            queue = store.queue("mail")
            while len(confirmed) < 2000:
                confirmed.append(queue.enqueue("x"))

    with ThreadPoolExecutor() as threads:
        running = threads.submit(enqueue)
        until(lambda: len(confirmed) > 20)
        replica.execute("REPLICAOF", "NO", "ONE")
        error = running.exception(FOREVER)

    with rota.open(replica.url()) as store:
        lost = set(confirmed) - {job.id for job in store.queue("mail").jobs(limit=2000)}
    assert bool(lost) == (replicas == 0)
    assert isinstance(error, rota.OutcomeUnknown) == (replicas == 1)


def test_a_change_without_a_replica_has_an_unknown_outcome(primary: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """Contract: C11."""
    monkeypatch.setattr("rota.engines.valkey.sessions._REPLICAS_LIMIT", 50)
    with rota.open(primary.url() + "&replicas=1") as store:
        assert store.queue("mail").stats().pending == 0
        with pytest.raises(rota.OutcomeUnknown, match=r"0 of 1 replicas.*repeat it with a key"):
            store.queue("mail").enqueue("x")


# -- Sentinels ---------------------------------------------------------------------------------------------------------


def test_urls_of_sentinels() -> None:
    options: dict[str, Any] = {"sentinel_password": "other"}
    address = read_address("valkey+sentinel", ":s3cret@one,two:7000/orders/2", options)
    assert address.sentinels is not None
    assert address.sentinels.servers == (("one", 26379), ("two", 7000))
    assert (address.sentinels.service, address.database, address.password) == ("orders", 2, "s3cret")
    assert (address.sentinels.password, options) == ("other", {})
    assert "s3cret" not in address.shown
    with pytest.raises(ValueError, match="mymaster"):
        rota.open("valkey+sentinel://one:26379")


def test_a_store_follows_a_failover(replica: Server, sentinel: Sentinel) -> None:
    """Contract: E."""
    with rota.open(sentinel.url()) as store:
        queue = store.queue("mail")
        queue.enqueue("before")
        until(lambda: replica.execute("EXISTS", f"{key_prefix('mail')}jobs") == 1)
        sentinel.crash_primary()

        def goes_on() -> bool:
            try:
                return bool(queue.enqueue("after"))
            except rota.EngineUnavailable:
                return False

        until(goes_on)
        assert {job.payload for job in queue.jobs()} == {"before", "after"}
    with rota.open(replica.url()) as store:
        assert store.queue("mail").stats().pending >= 2


def test_a_store_leaves_a_primary_that_becomes_a_replica(primary: Server, replica: Server, sentinel: Sentinel) -> None:
    """Contract: E."""
    with rota.open(sentinel.url()) as store:
        queue = store.queue("mail")
        queue.enqueue("before")
        until(lambda: replica.execute("EXISTS", f"{key_prefix('mail')}jobs") == 1)
        until(lambda: sentinel.execute("SENTINEL", "FAILOVER", "mymaster") == b"OK")
        until(lambda: is_replica(primary))

        queue.enqueue("after")
    with rota.open(replica.url()) as store:
        assert {job.payload for job in store.queue("mail").jobs()} == {"before", "after"}


def test_sentinels_that_do_not_know_the_name(sentinel: Sentinel) -> None:
    with pytest.raises(rota.EngineUnavailable, match="does not know 'other'"):
        rota.open(sentinel.url().replace("mymaster", "other") + "&connect_timeout=0.1")

"""A server that comes back without its newest writes, as after a failover to a replica that was behind."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

import rota
from rota.engines.valkey import functions
from support.valkey import Server

# If this is never true, the counter ignores the clock.
_CLOCK = "last < now - TAKEOVER"


@pytest.fixture(params=[False, True], ids=["product", "a counter that ignores the clock"])
def is_broken(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[bool]:
    """Whether the functions of this test use numbers again."""
    if request.param:
        text = functions.source().replace(_CLOCK, "false")
        assert text != functions.source()
        monkeypatch.setattr(functions, "source", lambda: text)
        functions.library.cache_clear()
    yield request.param
    functions.library.cache_clear()


def test_claims_that_the_server_has_lost_settle_nothing(is_broken: bool) -> None:
    """And no id is used twice. Contract: C10."""
    server = Server()
    try:
        with rota.open(server.url()) as store:
            queue = store.queue("mail", keep_done=60)
            queue.enqueue_many(range(20))
            server.execute("SAVE")
            stale = queue.claim_batch("worker", 20)
            lost = queue.enqueue_many(range(20))
            server.crash()
            server.start()

            assert queue.stats().pending == 20
            check(queue, stale, lost, is_broken)
    finally:
        server.close()


def test_a_replica_takes_over_while_the_old_primary_still_answers(is_broken: bool) -> None:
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
            check(new.queue("mail", keep_done=60), stale, lost, is_broken)
    finally:
        replica.close()
        primary.close()


def check(queue: Any, stale: list[Any], lost: list[int], is_broken: bool) -> None:
    """The queue does not know these claims and ids."""
    assert len(queue.claim_batch("worker", 20)) == len(stale) == 20
    accepted = sum(queue._engine.ack_many([job._claim for job in stale]))
    again = set(queue.enqueue_many(range(20))) & set(lost)
    assert (accepted, len(again)) == ((20, 20) if is_broken else (0, 0))

"""Operations that share their round trips stay independent."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

import rota
from rota.engines.base.pipeline import raise_first
from rota.engines.protocol import Calls
from rota.model.rows import ClaimRequest, Settlement
from support.proxy import Proxy

NAMES = [f"queue-{number}" for number in range(12)]
SERVERS = pytest.mark.parametrize("engine", ["postgresql", "valkey"], indirect=True)


def call(method: Callable[..., Any], *arguments: Any) -> Calls[Any]:
    return (yield method, arguments)


def claim_all(store: rota.Store) -> list[Any]:
    engine = store.session.engine
    return engine.pipeline([call(engine.queue(name, {}).claim, ClaimRequest("worker", 1)) for name in NAMES])


def test_each_operation_gets_its_own_result(url: str) -> None:
    def fail() -> Calls[Any]:
        yield engine.queue("other", {}).options, ()
        raise KeyError("mine")

    with rota.open(url) as store:
        engine = store.session.engine
        ids = [store.queue(name).enqueue(name) for name in NAMES]
        claims = [result.claims[0] for result in raise_first(claim_all(store))]
        assert [claim.id for claim in claims] == ids

        store.queue(NAMES[3]).cancel(ids[3])
        acks = [
            call(engine.queue(name, {}).settle, [Settlement(claim, "ack")])
            for name, claim in zip(NAMES, claims, strict=True)
        ]
        error, *results = engine.pipeline([fail(), *acks])

        assert isinstance(error, KeyError)
        assert results == [[name != NAMES[3] and "done"] for name in NAMES]


@SERVERS
def test_refused_call_leaves_the_others_alone(url: str, engine: str) -> None:
    """Contract: K14, X2."""
    limit = "?options=-c%20lock_timeout%3D50" if engine == "postgresql" else ""
    with rota.open(url) as holder, rota.open(url + limit) as store:
        for name in NAMES:
            store.queue(name).enqueue(name)
        jobs = [holder.queue(name).claim_one() for name in NAMES]
        acks = [call(store.session.engine.queue(job.queue, {}).settle, [Settlement(job.claim, "ack")]) for job in jobs]
        with holder.transaction() as tx:
            jobs[5].ack(tx=tx)
            results = store.session.engine.pipeline(acks)

        assert isinstance(results.pop(5), rota.EngineBusy)
        assert results == [["done"]] * 11
        assert not any(store.queue(name).stats().processing for name in NAMES)


@SERVERS
def test_lost_reply_repeats_no_claim(url: str) -> None:
    with closing(Proxy(url)) as proxy, rota.open(proxy.url) as store:
        for name in NAMES:
            store.queue(name).enqueue_many(range(2))
        proxy.cut_reply_to = lambda request: b"claim" in request

        assert all(isinstance(result, rota.OutcomeUnknown) for result in claim_all(store))
        assert all(store.queue(name).stats().processing <= 1 for name in NAMES)


@SERVERS
def test_all_claims_are_sent_before_any_reply_arrives(url: str, engine: str) -> None:
    """Contract: K14."""
    # The proxy holds all replies, including those to a new connection's set-up and to a background wake-up.
    options = "?pool_size=1&notify=false" if engine == "postgresql" else ""
    with closing(Proxy(url)) as proxy, rota.open(proxy.url + options, socket_timeout=20) as store:
        for name in NAMES:
            store.queue(name).enqueue(name)
        proxy.hold_replies_until = NAMES[-1].encode()

        assert [len(result.claims) for result in raise_first(claim_all(store))] == [1] * len(NAMES)

"""A transport's late settlement excludes its group's next claim, even if another event has become the head.

SQLite is left out, because its transactions block every other writer. Contract: T3, X2, L5.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import psycopg
import pytest

import rota
from rota.testing import ManualClock
from support.wait import WAIT_TIMEOUT


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1000)


@pytest.fixture(params=["memory", "postgresql", "valkey"])
def store(request: pytest.FixtureRequest, clock: ManualClock) -> Iterator[rota.Store]:
    fixture = {"postgresql": "warm_postgres_url", "valkey": "valkey_url"}.get(request.param)
    with rota.open(request.getfixturevalue(fixture) if fixture else "memory://", clock=clock) as store:
        yield store


@pytest.fixture
def elsewhere() -> Iterator[Callable[..., Any]]:
    """Makes a call in another thread, and so outside the test's transaction."""
    with ThreadPoolExecutor(1) as thread:
        yield lambda call, *args, **options: thread.submit(call, *args, **options).result(WAIT_TIMEOUT)


def abandon_second_event(events: Any, clock: ManualClock, priority: int = 0) -> tuple[int, Any]:
    """Return the `seq` of a dead event, and an expired lease on the next one of its group."""
    first = events.publish("ada", "first", priority)
    events.publish("ada", "second")
    assert events.claim().job.fail()
    lease = events.claim(visibility=10)
    clock.advance(11)
    return first, lease


def poll(events: Any) -> None:
    """Have a claim notice expired leases and choose the heads of groups, without leasing anything."""
    assert events.claim(min_priority=99) is None


def drain(events: Any) -> list[str]:
    handled = []
    while lease := events.claim():
        handled.append(lease.event)
        assert events.ack(lease)
    return handled


@pytest.mark.parametrize(
    ("before", "during"),
    [
        ("redrive", ""),
        ("redrive poll", ""),
        ("poll", "redrive"),
        ("pause redrive poll", "resume"),
        ("pause poll", "redrive resume"),
        ("pause poll", "resume poll redrive"),
    ],
)
def test_late_settlement_holds_only_its_group(
    store: rota.Store, clock: ManualClock, elsewhere: Callable[..., Any], before: str, during: str
) -> None:
    events, queue = store.transport("events"), store.queue("events")
    steps = {
        "redrive": lambda: queue.redrive([first]),
        "poll": lambda: poll(events),
        "pause": lambda: queue.pause("ada"),
        "resume": lambda: queue.resume("ada"),
    }
    # The priority varies because PostgreSQL reads the lease's token from a sort key that includes it.
    for priority, outcome in enumerate(["ack", "nack", "retry", "release", "fail", "rollback"], -2):
        first, lease = abandon_second_event(events, clock, priority)
        for name in before.split():
            steps[name]()

        with store.transaction() as tx:
            if outcome in ("nack", "rollback"):
                assert events.nack(lease, tx=tx)
            else:
                assert getattr(lease.job, outcome)(tx=tx)
            for name in during.split():
                elsewhere(steps[name])
            elsewhere(events.publish_many, [("ada", "third"), ("eve", "other")])
            assert elsewhere(drain, events) == ["other"], outcome
            if outcome == "rollback":
                tx.rollback()

        clock.advance(60)
        assert drain(events) == (["first", "third"] if outcome in ("ack", "fail") else ["first", "second", "third"])


def test_late_ack_holds_its_group_against_a_slow_producer(
    store: rota.Store, clock: ManualClock, elsewhere: Callable[..., Any]
) -> None:
    events = store.transport("events")
    poll(events)
    with store.transaction() as tx:
        events.publish("ada", "first", tx=tx)
        elsewhere(events.publish, "ada", "second")
        lease = elsewhere(events.claim, visibility=10)
    clock.advance(11)
    poll(events)

    with store.transaction() as tx:
        assert events.ack(lease, tx=tx)
        assert elsewhere(events.claim) is None

    assert drain(events) == ["first"]


def test_latest_of_several_expired_leases_holds_the_group(
    store: rota.Store, clock: ManualClock, elsewhere: Callable[..., Any]
) -> None:
    events, queue = store.transport("events"), store.queue("events")
    first, second, _ = events.publish_many(("ada", event) for event in ("first", "second", "third"))
    for _ in range(2):
        assert events.claim().job.fail()
    for seq in (second, first):
        lease = events.claim(visibility=10)
        clock.advance(11)
        queue.redrive([seq])
    poll(events)

    with store.transaction() as tx:
        assert events.ack(lease, tx=tx)
        assert elsewhere(events.claim) is None

    assert drain(events) == ["first", "third"]


def test_refused_ack_does_not_hold_the_group(
    store: rota.Store, clock: ManualClock, elsewhere: Callable[..., Any]
) -> None:
    events = store.transport("events")
    first, lease = abandon_second_event(events, clock)
    store.queue("events").redrive([first])
    assert events.nack(events.claim())

    with store.transaction() as tx:
        with pytest.raises(rota.LeaseLost):
            events.ack(lease, tx=tx)
        assert elsewhere(events.claim).event == "first"


def test_snapshot_from_before_the_next_claim_cannot_settle(warm_postgres_url: str, clock: ManualClock) -> None:
    with rota.open(warm_postgres_url, clock=clock) as store, closing(psycopg.connect(warm_postgres_url)) as connection:
        events = store.transport("events")
        first, lease = abandon_second_event(events, clock)
        store.queue("events").redrive([first])
        poll(events)
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute("SELECT 1")
        assert events.claim().event == "first"

        with pytest.raises(rota.TransactionAborted):
            events.ack(lease, tx=connection)

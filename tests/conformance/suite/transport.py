"""The event transport API."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from concurrent.futures import wait
from functools import partial
from typing import Any

import pytest

from conformance.suite.fixtures import TIMEOUT
from rota import JobSpec
from rota.errors import LeaseLost, PayloadError
from rota.testing.clock import ManualClock
from support.wait import until


def publish(transport: Any, *groups: str) -> None:
    """Publish one event per group name, numbered from 0."""
    for number, group in enumerate(groups):
        transport.publish(group, number)


def consume(transport: Any, n: int = 1000) -> list[str]:
    """Claim and ack up to `n` events and return their groups."""
    groups: list[str] = []
    while len(groups) < n and (lease := transport.claim()) is not None:
        groups.append(lease.group_id)
        assert transport.ack(lease)
    return groups


# Round robin


def test_lease_describes_its_event(transport: Any, clock: ManualClock) -> None:
    """Contract: T1."""
    seq = transport.publish("ada", "event")

    lease = transport.claim("worker", visibility=10)

    assert (lease.seq, lease.group_id, lease.event) == (seq, "ada", "event")
    assert (lease.worker_id, lease.claim_expires_at) == ("worker", clock.now() + 10)


def test_least_recently_claimed_group_is_next(transport: Any) -> None:
    """Groups that were never claimed go first, by `seq`. Contract: T1."""
    publish(transport, *"aabbcc")
    assert consume(transport, 2) == ["a", "b"]
    publish(transport, "z", "y")

    assert consume(transport) == ["c", "z", "y", "a", "b", "c"]


def test_only_a_claim_moves_a_group_back(transport: Any, clock: ManualClock) -> None:
    """Contract: T1."""
    publish(transport, *"aabbccdd")
    a, b, c, d = (transport.claim("worker", 60) for _ in range(4))

    assert transport.ack(d)
    assert transport.nack(c)
    assert transport.ack(b)
    assert transport.nack(a)
    clock.advance(1)

    assert [transport.claim().group_id for _ in range(4)] == ["a", "b", "c", "d"]


def test_events_of_a_group_are_delivered_serially(transport: Any) -> None:
    """Contract: T1, L5."""
    publish(transport, *"aab")

    first = transport.claim()
    assert (first.group_id, first.event, first.attempts) == ("a", 0, 1)
    assert transport.claim().group_id == "b"
    assert transport.claim() is None

    assert transport.ack(first)
    assert transport.claim().event == 1


def test_batch_has_one_event_per_group_in_round_robin_order(transport: Any) -> None:
    """Contract: T1, T7."""
    seqs = transport.publish_many([("a", 0), ("a", 1), ("b", 2, 5), ("c", 3, 5), ("b", 4)])
    assert consume(transport, 1) == ["a"]

    urgent = transport.claim_batch("worker", 1, min_priority=5)
    rest = transport.claim_batch(n=9)

    assert [(lease.seq, lease.event) for lease in urgent + rest] == [(seqs[2], 2), (seqs[3], 3), (seqs[1], 1)]
    assert transport.nack(rest[0])
    assert transport.ack_batch(urgent + rest + urgent) == 2
    assert [lease.event for lease in transport.claim_batch(n=9)] == [4, 3]


def test_invalid_event_fails_its_whole_batch(transport: Any) -> None:
    """Contract: T7, C6."""
    with pytest.raises(TypeError, match=r"events\[1\] must be \(group_id, event\)"):
        transport.publish_many([("a", 0), "ab"])
    with pytest.raises(ValueError, match="group_id must not be empty"):
        transport.publish_many([("a", 0), ("", 1)])
    with pytest.raises(TypeError, match=r"claim_batch\(n=5\)"):
        transport.claim_batch(5)

    assert transport.claim_batch(n=5) == transport.publish_many([]) == []


def test_claim_never_sees_part_of_a_batch(transport: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: T7."""
    publishing = in_thread(transport.publish_many, [(f"group {number}", number) for number in range(100)])

    first = until(transport.claim)

    assert [lease.seq for lease in (first, *transport.claim_batch(n=100))] == publishing.result(TIMEOUT)


# Priority


def test_transport_priority_filters_without_ordering(transport: Any) -> None:
    """Contract: T2."""
    for number, priority in enumerate([0, 5, 9, 5, -1]):
        transport.publish(f"group {priority} {number}", number, priority)

    assert transport.claim(min_priority=10) is None
    assert [transport.claim(min_priority=5).event for _ in range(3)] == [1, 2, 3]
    assert transport.claim(min_priority=5) is None
    assert [lease.event for lease in transport.claim_batch(n=9, min_priority=0)] == [0]
    assert transport.claim().event == 4


def test_first_event_decides_the_priority_of_its_group(transport: Any) -> None:
    """The priority resets once the group is empty. Contract: T2."""
    transport.publish("a", 1, priority=1)
    transport.publish("a", 2, priority=9)

    assert transport.claim(min_priority=2) is None
    assert consume(transport) == ["a", "a"]
    transport.publish("a", 3, priority=9)
    assert transport.claim(min_priority=2).event == 3


@pytest.mark.parametrize("polls", [False, True])
@pytest.mark.parametrize("state", ["new", "next", "running", "abandoned", "nacked", "parked", "paused"])
def test_group_keeps_its_priority_whatever_its_only_event_is_doing(
    store: Any, transport: Any, clock: ManualClock, state: str, polls: bool
) -> None:
    """With `polls`, an idle consumer gives the engine a chance to do its bookkeeping in between. Contract: T2."""
    transport.publish("a", "first", priority=5)
    lease = None if state in ("new", "paused") else transport.claim(visibility=10)
    if state == "next":
        transport.publish("a", "second")
    elif state == "abandoned":
        clock.advance(11)
    elif state in ("nacked", "parked"):
        assert transport.nack(lease, delay=10 if state == "parked" else 0)
    elif state == "paused":
        store.queue("events").pause("a", until=1010)
    assert not polls or transport.claim(min_priority=99) is None
    if state == "next":
        assert transport.ack(lease)

    transport.publish("a", "last")

    clock.advance(11)
    assert transport.ack(transport.claim(min_priority=5))
    assert [lease.event for lease in transport.claim_batch(n=2, min_priority=5)] == ["last"]


# Leases


def test_heartbeat_keeps_the_group_blocked(transport: Any, clock: ManualClock) -> None:
    """Contract: T3."""
    publish(transport, *"aa")
    lease = transport.claim("worker", 10)
    clock.advance(10)
    assert lease.heartbeat()

    clock.advance(10)
    assert transport.claim() is None
    clock.advance(0.000001)
    assert not lease.heartbeat()
    assert transport.claim().event == 0


def test_heartbeats_hide_no_expired_lease(transport: Any, clock: ManualClock) -> None:
    """There are enough of them for an engine to discard the deadlines that they replaced. Contract: Q3, Q7."""
    publish(transport, *"abcde")
    a, b, c, d, _ = transport.claim_batch(n=5, visibility=30)
    for lease, extend in ((a, 60), (d, 70), (b, 60), (d, 70), (a, 10), (c, 40)):
        assert lease.heartbeat(extend)
    assert transport.claim() is None

    clock.advance(31)

    assert consume(transport) == ["a", "e"]


def test_empty_or_zero_argument_does_not_mean_the_default(transport: Any) -> None:
    """Contract: C2, C6, Q4."""
    publish(transport, *"ab")
    lease = transport.claim()

    with pytest.raises(ValueError, match="worker_id must not be empty"):
        transport.claim("")
    with pytest.raises(ValueError, match="visibility must be more than 0 seconds"):
        transport.claim(visibility=0)
    with pytest.raises(ValueError, match="extend must be more than 0 seconds"):
        lease.heartbeat(0)
    with pytest.raises(TypeError, match=r"delay.*got False"):
        transport.nack(lease, False)

    assert consume(transport) == ["b"]
    assert transport.ack(lease)


def test_wait_for_an_event_ends_while_the_clock_is_frozen(transport: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: C4."""
    claim = in_thread(transport.claim, wait=0.05)
    wait([claim], timeout=TIMEOUT)
    publish(transport, "a")  # This ends a claim that would wait forever.

    assert claim.result(TIMEOUT) is None


def test_lease_of_another_transport_is_invalid(transport: Any, store: Any) -> None:
    """Contract: Q6, X3."""
    publish(transport, "a")
    lease, other = transport.claim(), store.transport("other")

    for settle in (other.ack, other.nack):
        assert settle(lease) is False
        with pytest.raises(LeaseLost), store.transaction() as tx:
            settle(lease, tx=tx)

    assert transport.ack(lease)


@pytest.mark.parametrize("end", ["ack", "nack"])
def test_expired_lease_can_be_settled_until_the_next_claim_in_its_group(
    transport: Any, clock: ManualClock, end: str
) -> None:
    """It can never be extended. Contract: T3."""
    publish(transport, *"aab")
    lease = transport.claim("worker", 10)
    clock.advance(10)
    assert lease.heartbeat(10)
    clock.advance(10.000001)
    assert transport.claim().group_id == "b"

    assert not lease.heartbeat()
    assert getattr(transport, end)(lease)
    assert transport.claim().event == (1 if end == "ack" else 0)


def test_expired_lease_cannot_be_extended_in_a_transaction(transport: Any, store: Any, clock: ManualClock) -> None:
    """Contract: T3, X3."""
    publish(transport, "a")
    lease = transport.claim("worker", 10)
    clock.advance(10.000001)

    with pytest.raises(LeaseLost), store.transaction() as tx:
        lease.job.heartbeat(tx=tx)


def test_next_claim_in_its_group_ends_an_expired_lease(transport: Any, clock: ManualClock) -> None:
    """Contract: T3."""
    publish(transport, "a")
    old = transport.claim("worker", 10)
    clock.advance(10.000001)
    new = transport.claim("worker", 10)

    assert not transport.ack(old)
    assert transport.ack(new)


def test_claim_of_a_redriven_event_ends_an_expired_lease(transport: Any, store: Any, clock: ManualClock) -> None:
    """The group's next claim need not be for the same event. Contract: T3."""
    publish(transport, *"aa")
    dead = transport.claim()
    assert dead.job.fail()
    old = transport.claim("worker", 10)
    clock.advance(10.000001)
    store.queue("events").redrive([dead.seq])
    assert transport.claim().seq == dead.seq

    assert not transport.ack(old)


def test_late_settlement_in_a_transaction_holds_back_a_redriven_event(
    transport: Any, store: Any, clock: ManualClock, in_thread: Callable[..., Any]
) -> None:
    """Contract: T3, T4, X2."""
    publish(transport, *"aa")
    dead = transport.claim()
    assert dead.job.fail()
    late = transport.claim("worker", 10)
    clock.advance(11)
    store.queue("events").redrive([dead.seq])
    assert transport.claim(min_priority=99) is None  # This notices the expired lease.

    with store.transaction() as tx:
        assert transport.nack(late, delay=10, tx=tx)
        claim = in_thread(transport.claim)
        wait([claim], timeout=0.5)  # Single-writer engines make it wait for the commit, which parks the group.

    assert claim.result(TIMEOUT) is None
    clock.advance(11)
    assert transport.claim().seq == dead.seq


@pytest.mark.parametrize("seconds", [5, 10])
def test_explain_names_the_released_event_that_parks_a_group(
    transport: Any, store: Any, clock: ManualClock, seconds: int
) -> None:
    """Even once it has expired, and at the very end of its delay. Contract: Q14, T4."""
    queue = store.queue("events")
    parked, behind = queue.enqueue("x", group="a", expires=5), queue.enqueue("y", group="a")
    assert transport.claim().job.release(delay=10)
    clock.advance(seconds)

    assert queue.explain(behind).jobs == (parked,)


def test_expired_lease_ends_when_its_event_expires(transport: Any, store: Any, clock: ManualClock) -> None:
    """Swept or not. Contract: T3."""
    queue = store.queue("events")
    publish(transport, "a")
    queue.enqueue("expires", group="b", expires=20)
    transport.claim()
    lease = transport.claim("worker", 10)
    clock.advance(20)

    assert not transport.ack(lease)
    assert queue.sweep_expired() == 1
    assert not transport.ack(lease)


@pytest.mark.parametrize("delay", [10, 0.000001])
def test_nack_with_a_delay_parks_the_group(transport: Any, clock: ManualClock, delay: float) -> None:
    """Through the end of the delay. Contract: T4."""
    publish(transport, *"aab")
    assert transport.nack(transport.claim(), delay=delay)

    clock.advance(delay)
    assert consume(transport) == ["b"]
    clock.advance(0.000001)
    assert transport.claim().event == 0


def test_parking_also_holds_back_a_redriven_event(transport: Any, store: Any, clock: ManualClock) -> None:
    """Contract: T4."""
    publish(transport, *"aaab")
    dead = transport.claim()
    assert dead.job.fail()
    assert consume(transport, 1) == ["b"]
    lease = transport.claim()
    assert lease.event == 1

    assert transport.nack(lease, delay=10)
    assert store.queue("events").redrive([dead.seq]).ids == [dead.seq]

    clock.advance(10)
    assert transport.claim() is None
    clock.advance(0.000001)
    assert transport.claim().event == 0


@pytest.mark.parametrize("end", ["cancel", "expire"])
def test_parking_ends_with_its_event(transport: Any, store: Any, clock: ManualClock, end: str) -> None:
    """A redrive does not bring it back. Contract: T4, L6, D3."""
    queue = store.queue("events")
    parked = queue.enqueue("parked", group="a", expires=5)
    transport.publish("a", "next")
    assert transport.nack(transport.claim(), delay=60)

    if end == "cancel":
        assert queue.cancel(parked)
    else:
        clock.advance(5)
        assert queue.sweep_expired() == 1
        assert queue.redrive([parked]).ids == [parked]

    assert transport.claim().event == ("next" if end == "cancel" else "parked")


def test_explain_names_the_event_for_which_a_parked_group_waits(transport: Any, store: Any) -> None:
    """Contract: T4, Q14."""
    publish(transport, "a", "a")
    lease = transport.claim()
    assert transport.nack(lease, delay=10)
    queue = store.queue("events")

    assert "next attempt" in queue.explain(group="a").reason
    explanation = queue.explain(queue.jobs()[1].id)
    assert (explanation.reason, explanation.until) == (f"job {lease.seq} of its group comes first", 1010)


def test_nack_without_a_delay_redelivers(transport: Any) -> None:
    """Contract: T4, T5."""
    publish(transport, *"aa")

    for attempt in range(1, 30):
        lease = transport.claim()
        assert (lease.event, lease.attempts) == (0, attempt)
        assert transport.nack(lease) if attempt % 2 else transport.nack(lease, None)


def test_transport_can_limit_the_attempts(store: Any, clock: ManualClock) -> None:
    """Both a nack and lease expiry consume an attempt. Contract: T5."""
    transport = store.transport("events", max_attempts=2)
    publish(transport, *"aab")

    assert transport.nack(transport.claim())
    assert store.queue("events").jobs()[0].run_at == clock.now()
    assert transport.ack(transport.claim())
    lease = transport.claim("worker", 10)
    assert (lease.event, lease.attempts) == (0, 2)
    assert transport.nack(lease)
    assert [dead.payload for dead in store.queue("events").dead_letters()] == [0]

    for _ in range(2):
        assert transport.claim("worker", 10).event == 1
        clock.advance(10.000001)
    assert transport.claim() is None
    assert len(store.queue("events").dead_letters()) == 2


def test_attempts_are_those_of_the_producer_or_else_the_latest_stored(open_store: Callable[..., Any]) -> None:
    """Contract: T5."""
    consumer, producer = open_store(), open_store()
    queue = producer.queue("events", ordered=True)
    for limit in (2, math.inf, 5):
        consumer.transport("events", max_attempts=limit).claim()
        producer.transport("events").publish("a", None)
    queue.start_batch([], JobSpec("callback"))
    queue.enqueue(None, group="a", max_attempts=1)
    producer.queue("events", max_attempts=3).enqueue(None, group="a")

    assert [job.max_attempts for job in queue.jobs()] == [2, None, 5, 5, 1, 3]


def test_repeated_publish_is_dropped_while_its_key_is_held(store: Any, clock: ManualClock) -> None:
    """Contract: Q15."""
    transport = store.transport("events")
    deposit = partial(transport.publish, "a", "deposit", unique_key="deposit-7", unique_for=300)

    seq = deposit()
    assert (deposit(), consume(transport)) == (seq, ["a"])
    assert (deposit(), consume(transport)) == (seq, [])
    clock.advance(300)
    assert deposit() > seq


def test_events_are_encoded_as_they_are_yielded(store: Any) -> None:
    """Contract: T7."""
    transport, order = store.transport("events"), {}

    def changes(*states: object) -> Iterator[tuple[str, object]]:
        for state in states:
            order["state"] = state
            yield "a", order

    with pytest.raises(PayloadError):
        transport.publish_many(changes("lost", object()))
    transport.publish_many(changes("created", "paid"))

    assert [job.payload["state"] for job in store.queue("events").jobs()] == ["created", "paid"]


def test_event_is_encoded_like_a_payload(store: Any) -> None:
    """The memory engine encodes only if a codec is set. Contract: T6, P1."""
    transport = store.transport("events")
    event = {"lines": [1]}
    transport.publish("a", event)
    event["lines"].append(2)

    lease = transport.claim()
    assert lease.event == {"lines": [1]}
    lease.event["lines"].append(3)
    assert transport.nack(lease)
    assert transport.claim().event == {"lines": [1]}

    with pytest.raises(PayloadError):
        transport.publish("a", object())


def test_rules_of_a_transport_apply_to_every_handle(open_store: Callable[..., Any], transport: Any) -> None:
    """Contract: T1, L9."""
    publish(transport, *"aab")
    queue = open_store().queue("events")

    first = queue.claim_one()
    assert first.ack()
    queue.enqueue("c", group="c", priority=9)
    assert [job.group for job in queue.claim_batch("worker", 9)] == ["b", "c", "a"]
    with pytest.raises(ValueError, match="needs a group"):
        queue.enqueue("x")
    with pytest.raises(ValueError, match="a transport is always ordered"):
        open_store().queue("events", ordered=False).enqueue("x", group="a")
    with pytest.raises(ValueError, match="a transport is always ordered"):
        open_store().configure("events", ordered=False)


def test_every_event_has_a_group(transport: Any) -> None:
    """Contract: T1."""
    with pytest.raises(TypeError, match="group_id must be a str"):
        transport.publish(None, 1)


def test_closing_a_transport_is_a_no_op(transport: Any) -> None:
    """The store owns the resources. Contract: X8."""
    publish(transport, "a")
    lease = transport.claim()

    transport.close()
    transport.close()

    assert transport.ack(lease)
    publish(transport, "b")
    assert consume(transport) == ["b"]

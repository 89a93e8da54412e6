"""`InMemoryTransport` passes the transport's conformance tests, and agrees with the memory engine. Contract: T."""

import inspect
import random
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor, wait
from importlib import import_module
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.wait import WAIT_TIMEOUT, until

# Every conformance test that needs no store. An import statement would find the fixture of the same name.
globals().update(
    (name, test)
    for name, test in vars(import_module("conformance.suite.transport")).items()
    if name.startswith("test_") and inspect.signature(test).parameters.keys().isdisjoint({"store", "open_store"})
)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1000)


@pytest.fixture
def transport(clock: ManualClock) -> rota.Transport:
    return rota.InMemoryTransport(clock=clock)


def run_trace(transport: rota.Transport, clock: ManualClock, seed: int) -> list[Any]:
    """Make random calls, some of them invalid, and return what each returned or raised."""
    rng, leases, results = random.Random(seed), list[Any](), list[Any]()

    def pick(*valid: Any, invalid: Any) -> Any:
        return invalid if rng.random() < 0.01 else rng.choice(valid)

    def event() -> tuple[Any, ...]:
        return pick(*"abcdef", invalid=""), rng.random(), pick(0, 0, 1, 5, invalid=True)

    def lease() -> Any:
        return pick(*leases[-6:], invalid="lease")

    def seconds() -> Any:
        return pick(1, 2, 2.000001, 5, invalid=-1)

    def claim(**size: int) -> list[Any]:
        options = {"visibility": seconds(), "min_priority": pick(None, None, 1, 5, invalid="1")}
        options |= {"worker_id": pick("one", "two", invalid="\n"), "wait": pick(0, 0, 0, 1, 3, invalid=-1)}
        claimed = transport.claim_batch(**size, **options) if size else filter(None, [transport.claim(**options)])
        leases.extend(claimed := list(claimed))
        return [(each.seq, each.group_id, each.event, each.attempts, each.worker_id) for each in claimed]

    calls = [
        lambda: transport.publish(*event()),
        lambda: transport.publish_many([event() for _ in range(rng.randrange(3))]),
        claim,
        claim,
        lambda: claim(n=rng.randrange(4)),
        lambda: clock.advance(rng.choice([1, 2, 0.000001])),
        lambda: transport.ack(lease()),
        lambda: transport.ack(lease()),
        lambda: transport.ack_batch([lease(), lease()]),
        lambda: transport.nack(lease(), rng.choice([0, seconds()])),
        lambda: rng.choice(leases[-6:]).heartbeat(rng.choice([None, seconds()])),
    ]
    for _ in range(300):
        try:
            results.append(rng.choice(calls if leases else calls[:6])())
        except (TypeError, ValueError) as error:
            results.append(type(error))
        results.append((clock.now(), [each.claim_expires_at for each in leases[-6:]]))
    return results


@pytest.mark.parametrize("seeds", [range(20), pytest.param(range(20, 120), marks=pytest.mark.long)])
def test_random_traces_agree_with_the_memory_engine(seeds: range) -> None:
    for seed in seeds:
        first, second = ManualClock(autojump=True), ManualClock(autojump=True)
        with rota.open("memory://", clock=first) as store:
            expected = run_trace(store.transport(), first, seed)
        assert run_trace(rota.InMemoryTransport(second), second, seed) == expected, seed


def test_the_published_object_is_delivered_by_its_own_transport_only(transport: rota.Transport) -> None:
    other, event = rota.InMemoryTransport(), object()
    transport.publish("a", event)
    other.publish("a", "other")
    lease, _ = transport.claim(), other.claim()

    assert isinstance(lease, rota.Lease)
    assert lease.event is event
    assert not other.ack(lease)


def test_both_transports_follow_the_protocols_and_keep_their_leases_apart(transport: rota.Transport) -> None:
    with rota.open("memory://") as store:
        stored = store.transport()
        for each in (transport, stored):
            each.publish("a", 1)
        lease, stored_lease = transport.claim(visibility=None), stored.claim()

        assert all(isinstance(each, rota.Transport) for each in (transport, stored))
        assert all(isinstance(each, rota.Lease) for each in (lease, stored_lease))
        assert not transport.ack(stored_lease)
        with pytest.raises(TypeError, match="must be a lease"):
            stored.ack(lease)
        with pytest.raises(TypeError, match="tx"):
            transport.ack(lease, tx=object())
        assert transport.ack(lease)
        assert stored.ack(stored_lease)


@pytest.mark.parametrize("cause", ["publish", "publish_many", "ack", "nack", "expiry"])
def test_a_waiting_claim_is_woken(transport: Any, clock: ManualClock, cause: str, monkeypatch: Any) -> None:
    monkeypatch.setattr("rota.in_memory.POLL_INTERVAL", 2 * WAIT_TIMEOUT)
    transport.publish("a", "first")
    transport.publish("a", "second")
    lease = transport.claim(visibility=10**6)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(transport.claim, wait=2 * WAIT_TIMEOUT)
        until(lambda: transport._waiting)
        causes = {"publish": lambda: transport.publish("b", "second"), "nack": lambda: transport.nack(lease)}
        causes |= {"ack": lambda: transport.ack(lease), "expiry": lambda: clock.advance(10**7)}
        causes |= {"publish_many": lambda: transport.publish_many([("b", "second")])}
        causes[cause]()

        assert waiting.result(WAIT_TIMEOUT).event == ("first" if cause in ("nack", "expiry") else "second")


def test_a_waiting_claim_notices_a_shortened_lease(monkeypatch: Any) -> None:
    monkeypatch.setattr("rota.in_memory.POLL_INTERVAL", 2 * WAIT_TIMEOUT)
    transport: Any = rota.InMemoryTransport()
    transport.publish("a", "first")
    lease = transport.claim(visibility=10**6)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(transport.claim, wait=2 * WAIT_TIMEOUT)
        until(lambda: transport._waiting)
        assert lease.heartbeat(0.001)

        assert waiting.result(WAIT_TIMEOUT).attempts == 2


def test_a_waiting_claim_notices_a_clock_that_jumps(clock: ManualClock, in_thread: Any) -> None:
    """A clock that is only a function wakes nobody. Contract: X7."""
    transport: Any = rota.InMemoryTransport(clock.now)
    transport.publish("a", "first")
    transport.claim(visibility=10**6)
    waiting = in_thread(transport.claim, wait=WAIT_TIMEOUT)
    until(lambda: transport._waiting)

    clock.advance(10**7)

    assert waiting.result(WAIT_TIMEOUT / 2).attempts == 2


def test_nothing_changes_during_a_claim(in_thread: Any) -> None:
    """The claim is held up while it reads the time, and must not lease an event that is newer. Contract: C7."""
    is_claiming, may_continue = threading.Event(), threading.Event()

    def now() -> float:
        is_claiming.set()
        may_continue.wait(WAIT_TIMEOUT)
        return 1000

    transport = rota.InMemoryTransport(now)
    claim = in_thread(transport.claim)
    assert is_claiming.wait(WAIT_TIMEOUT)
    publishing = in_thread(transport.publish, "a", "event")
    wait([publishing], timeout=0.05)
    may_continue.set()

    assert claim.result(WAIT_TIMEOUT) is None
    assert publishing.result(WAIT_TIMEOUT) == transport.claim().seq


def test_threads_handle_each_group_in_order() -> None:
    transport, done = rota.InMemoryTransport(), threading.Event()
    handled: dict[str, list[int]] = {group: [] for group in "abcde"}

    def consume() -> None:
        while not done.is_set():
            for lease in transport.claim_batch(n=2, visibility=3600, wait=0.01):
                handled[lease.group_id].append(lease.event)
                assert transport.ack(lease)

    with ThreadPoolExecutor(9) as pool:
        consumers = [pool.submit(consume) for _ in range(4)]
        list(pool.map(lambda group: [transport.publish(group, number) for number in range(1000)], handled))
        try:
            until(lambda: sum(map(len, handled.values())) >= 5000)
        finally:
            done.set()

    assert [consumer.result() for consumer in consumers] == [None] * 4
    assert all(numbers == list(range(1000)) for numbers in handled.values())


def test_memory_does_not_grow_behind_a_long_lease(transport: rota.Transport) -> None:
    transport.publish("stuck", None)
    transport.claim(visibility=1)
    tracemalloc.start()
    for _ in range(2000):
        transport.publish("a", None)
        transport.ack(transport.claim())
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert size < 100_000

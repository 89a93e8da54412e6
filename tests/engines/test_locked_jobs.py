"""Calls that meet a job which an open transaction has locked.

SQLite is left out, because its transactions block every other writer. No transaction here ends before the other call
has returned, so a call that waited for the lock would fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

import rota
from rota.model.rows import ClaimRequest, Outcome, OutputRow, Settlement
from rota.model.rules import CHUNK_SIZE
from rota.testing import ManualClock
from support.checkpoints import save_checkpoint
from support.sample_queue import KINDS, SOON, STATES, SUCCESSORS, SampleQueue, control_queue
from support.wait import WAIT_TIMEOUT

pytestmark = pytest.mark.parametrize("engine", ["memory", "postgresql", "valkey"])

# Between them, these lock every job, always with unlocked ones around it.
POSITIONS = {"even": STATES[::2], "odd": STATES[1::2], "successors": list(SUCCESSORS)}


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1000)


@pytest.fixture
def store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as store:
        yield store


@pytest.fixture
def outside(store: rota.Store) -> Iterator[Callable[..., Any]]:
    """Makes a call outside the open transaction, which takes another thread, and returns its result."""
    with ThreadPoolExecutor(1) as thread:
        yield lambda call, *args, **kwargs: thread.submit(call, *args, **kwargs).result(WAIT_TIMEOUT)


def lock(sample: SampleQueue, job: rota.JobRecord, tx: Any) -> None:
    """Lock a job with a call that its state allows."""
    if job.state == "pending":
        assert sample.queue.enqueue_many([sample.spec(job.payload, group=job.group)], tx=tx) == [job.id]
    elif job.state == "processing":
        lease = sample.new_lease if job.id == sample.new_lease.id else sample.leases[job.payload]
        assert lease.ack(tx=tx)
    else:
        assert sample.queue.signal(job.id, "go", 1, tx=tx)


@pytest.mark.parametrize("position", POSITIONS)
@pytest.mark.parametrize("kind", KINDS)
def test_claims_and_sweeps_skip_locked_jobs(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any], kind: str, position: str
) -> None:
    """A locked job holds up at most its own group, and only until the rollback. Contract: C7, L10, Q15, X2."""
    sample = SampleQueue(store, "mail", kind)
    jobs = sample.queue.jobs()
    locked = [job for job in jobs if job.payload in POSITIONS[position] and job.state != "done"]
    locked_groups = {job.group for job in locked} - {None}
    unaffected = {job.payload for job in jobs if job not in locked and job.group not in locked_groups}

    with control_queue(clock, kind) as control:
        with store.transaction() as tx:
            for job in locked:
                lock(sample, job, tx)
            clock.advance(SOON + 1)
            expected = control.claim_all()

            claimed = outside(sample.claim_all)
            expired = outside(sample.queue.sweep_expired)

            assert [job.payload for job in locked if job.payload in claimed] == []
            assert unaffected.intersection(claimed) == unaffected.intersection(expected)
            assert [job for job in sample.queue.jobs() if job in locked] == locked
            tx.rollback()

        # Under a group's limit, another of its jobs may have taken the place of the locked one.
        groups = {job.payload: job.group or job.payload for job in jobs}
        assert sorted(map(groups.get, claimed + sample.claim_all())) == sorted(map(groups.get, expected))
        assert expired + sample.queue.sweep_expired() == control.queue.sweep_expired()
        assert {job.payload for job in sample.queue.jobs()} == {job.payload for job in control.queue.jobs()}


def test_claim_skips_a_locked_throttled_job_after_the_clock_goes_back(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any]
) -> None:
    """Such a claim shortens the waits of throttled groups. Contract: C7, C9."""
    queue = store.queue("mail", rate_per_group="1/m")
    queue.enqueue_many(rota.JobSpec(key, group="ada", unique_key=key) for key in ("first", "throttled"))
    assert queue.claim_one().ack()
    assert queue.claim_one() is None
    clock.set(500)
    queue.enqueue("free", group="eve")

    with store.transaction() as tx:
        queue.enqueue("throttled", unique_key="throttled", tx=tx)
        assert [job.payload for job in outside(queue.claim_batch, "worker", 2)] == ["free"]


def test_sweep_ends_if_a_whole_chunk_is_locked(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any]
) -> None:
    """Contract: Q12, X2."""
    queue = store.queue("mail")
    queue.enqueue_many(rota.JobSpec(n, expires=10) for n in range(CHUNK_SIZE))
    jobs = queue.claim_batch("worker", CHUNK_SIZE)

    with store.transaction() as tx:
        assert queue.ack_batch(jobs, tx=tx) == CHUNK_SIZE
        clock.advance(10)
        assert outside(queue.sweep_expired) == 0


def test_sweep_skips_an_ended_pause_that_a_transaction_renews(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any]
) -> None:
    """Contract: R4, X2."""
    queue = store.queue("mail")
    queue.enqueue_many(["first", "second"])
    job = queue.claim_one()
    queue.pause(until=1001)
    clock.advance(2)

    with store.transaction() as tx:
        assert job.retry(delay=60, pause="queue", tx=tx)
        assert outside(queue.sweep_expired) == 0

    assert queue.claim_one() is None


@pytest.mark.parametrize("outcome", ["ack", "release", "fail"])
def test_a_workers_renewals_and_settlements_skip_a_locked_job(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any], outcome: Outcome
) -> None:
    """Contract: K8, Q7."""
    queue = store.queue("mail", visibility=10)
    queue.enqueue_many(range(3))
    _, locked, _ = jobs = queue.claim_batch("worker", 3)
    before = queue.get_job(locked.id)
    clock.advance(5)

    with store.transaction() as tx:
        assert locked.ack(tx=tx)
        assert outside(queue.heartbeat_batch, jobs) == []
        outside(queue.context.engine.save_output, [OutputRow(locked.claim, "~log", "1")], skip_locked=True)
        assert [job.claim_expires_at for job in queue.jobs()] == [1015, 1010, 1015]
        settlements = [Settlement(job.claim, outcome) for job in jobs]
        state = {"ack": "done", "fail": "dead"}.get(outcome, "pending")
        assert outside(queue.context.engine.settle, settlements, skip_locked=True) == [state, None, state]
        tx.rollback()

    assert queue.jobs("processing") == [before]


def test_other_writes_to_a_locked_job_are_refused(url: str, clock: ManualClock, engine: str) -> None:
    """Each waits briefly first, so they run at once, with a job each. Contract: X2."""

    def ack_in_transaction(job: rota.Job) -> None:
        with store.transaction() as other:
            job.ack(tx=other)

    writes: dict[str, Callable[[rota.Job], object]] = {
        "ack": lambda job: job.ack(),
        "ack in a transaction": ack_in_transaction,
        "retry": lambda job: job.retry(),
        "checkpoint": lambda job: save_checkpoint(queue.context.engine, job.claim, "step:a", "1"),
        "signal": lambda job: queue.signal(job.id, "other", 1),
        "cancel": lambda job: queue.cancel(job.id),
        "request_cancel": lambda job: queue.request_cancel(job.id),
        "purge": lambda job: queue.purge(ids=[job.id]),
        "redrive": lambda job: queue.redrive([job.id]),
    }
    options = {"busy_timeout": 1, "pool_size": 20} if engine == "valkey" else {}
    with rota.open(url, clock=clock, **options) as store, ThreadPoolExecutor(len(writes)) as threads:
        queue = store.queue("mail")
        ids = queue.enqueue_many(list(writes))
        jobs = {job.payload: job for job in queue.claim_batch("worker", len(writes))}
        assert jobs["redrive"].fail()
        before = queue.jobs()

        with store.transaction() as tx:
            assert all(queue.signal(job_id, "go", 1, tx=tx) for job_id in ids)
            calls = {name: threads.submit(write, jobs[name]) for name, write in writes.items()}
            errors = {name: type(call.exception(WAIT_TIMEOUT)) for name, call in calls.items()}
            tx.rollback()

        assert errors == dict.fromkeys(writes, rota.EngineBusy)
        assert queue.jobs() == before
        assert queue.context.engine.checkpoints(ids) == []


def test_a_lock_outlasts_other_transactions(store: rota.Store, outside: Callable[..., Any]) -> None:
    """Contract: Q15, X2."""
    queue = store.queue("mail")
    queue.enqueue_many(rota.JobSpec(key, unique_key=key) for key in ("long", "short"))

    def lock_briefly() -> None:
        with store.transaction() as other:
            queue.enqueue("short", unique_key="short", tx=other)

    with store.transaction() as tx:
        queue.enqueue("long", unique_key="long", tx=tx)
        outside(lock_briefly)
        assert [job.payload for job in outside(queue.claim_batch, "worker", 2)] == ["short"]


def test_a_transaction_locks_nothing_in_another_queue(store: rota.Store, outside: Callable[..., Any]) -> None:
    """Not the same key or group, nor a job whose ID it was given. Contract: L11, Q15."""
    queue, neighbour = store.queue("mail", ordered=True), store.queue("billing", ordered=True)
    assert queue.cancel(queue.enqueue("x"))
    enqueue = partial(neighbour.enqueue, "charge", group="ada", unique_key="k")
    job_id = enqueue()
    job = neighbour.claim_one()

    with store.transaction() as tx:
        queue.enqueue("receipt", group="ada", unique_key="k", tx=tx)
        assert not queue.signal(job_id, "go", 1, tx=tx)
        assert not queue.request_cancel(job_id, tx=tx)
        assert outside(enqueue) == job_id
        assert outside(job.release)
        assert outside(neighbour.claim_one).id == job_id


def test_cancelling_a_dead_workflow_does_not_wait_for_its_keys_new_holder(
    store: rota.Store, outside: Callable[..., Any]
) -> None:
    """Contract: F16, D3."""
    queue = store.queue("mail")
    dead = queue.enqueue("old", unique_key="k")
    assert queue.signal(dead, "go", 1)
    assert queue.claim_one().fail()
    queue.enqueue("new", unique_key="k")
    holder = queue.claim_one()

    with store.transaction() as tx:
        assert holder.heartbeat(tx=tx)
        assert outside(queue.request_cancel, dead)

    assert queue.find_key("k") == holder.id


# A transport's late settlement excludes its group's next claim, even if another event has become the head.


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
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any], before: str, during: str
) -> None:
    """Contract: T3, X2."""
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
                outside(steps[name])
            outside(events.publish_many, [("ada", "third"), ("eve", "other")])
            assert outside(drain, events) == ["other"], outcome
            if outcome == "rollback":
                tx.rollback()

        clock.advance(60)
        assert drain(events) == (["first", "third"] if outcome in ("ack", "fail") else ["first", "second", "third"])


def test_late_ack_holds_its_group_against_a_slow_producer(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any]
) -> None:
    """Contract: T3, X2."""
    events = store.transport("events")
    poll(events)
    with store.transaction() as tx:
        events.publish("ada", "first", tx=tx)
        outside(events.publish, "ada", "second")
        lease = outside(events.claim, visibility=10)
    clock.advance(11)
    poll(events)

    with store.transaction() as tx:
        assert events.ack(lease, tx=tx)
        assert outside(events.claim) is None

    assert drain(events) == ["first"]


def test_latest_of_several_expired_leases_holds_the_group(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any]
) -> None:
    """Contract: T3, X2."""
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
        assert outside(events.claim) is None

    assert drain(events) == ["first", "third"]


def test_refused_ack_does_not_hold_the_group(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any]
) -> None:
    """Contract: T3, X2."""
    events = store.transport("events")
    first, lease = abandon_second_event(events, clock)
    store.queue("events").redrive([first])
    assert events.nack(events.claim())

    with store.transaction() as tx:
        with pytest.raises(rota.LeaseLost):
            events.ack(lease, tx=tx)
        assert outside(events.claim).event == "first"


@pytest.mark.parametrize("locked", ["the acked job", "its successor"])
def test_an_exchange_neither_waits_for_a_locked_job_nor_overtakes_it(
    store: rota.Store, outside: Callable[..., Any], locked: str
) -> None:
    """Contract: L5, Q7."""
    queue = store.queue("mail", ordered=True)
    ids = queue.enqueue_many(rota.JobSpec(name, group=name[0]) for name in ("a1", "b1", "a2", "b2", "a3"))
    acks = [job.claim for job in queue.claim_batch("worker", 2)]

    with store.transaction() as tx:
        assert queue.request_cancel(ids[0 if locked == "the acked job" else 2], tx=tx)
        states, result = outside(queue.context.engine.exchange, acks, ClaimRequest("worker", 5))
        assert list(states) == [None if locked == "the acked job" else "done", "done"]
        assert [claim.payload for claim in result.claims] == ['"b2"']
        tx.rollback()

    assert [job.payload for job in queue.claim_batch("worker", 5)] == ([] if locked == "the acked job" else ["a2"])

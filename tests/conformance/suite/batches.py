"""Batches and their callbacks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import TIMEOUT, claimed, drain
from rota import JobSpec
from rota.testing.clock import ManualClock

DAY = 86_400


def maintain(store: Any) -> None:
    """Run batch maintenance, as a worker does periodically."""
    store.session.engine.batches.maintain()


# The callback


def test_callback_is_enqueued_when_all_members_finish(queue: Any) -> None:
    """Contract: B1."""
    queue.start_batch(["a", "b", "c"], JobSpec("then"))

    assert drain(queue) == ["a", "b", "c", "then"]


def test_callback_uses_the_options_of_its_spec(store: Any, queue: Any, clock: ManualClock) -> None:
    """Its delay starts when the last member finishes. Contract: B1."""
    spec = JobSpec({"n": 1}, queue="reports", group="a", name="sum", delay=20, priority=3, expires=60, max_attempts=7)
    spec.visibility, spec.backoff, spec.keep_done, spec.keep_dead, spec.headers = 11, 12, 13, 14, {"trace": "1"}
    batch = queue.start_batch(["x"], spec)
    clock.advance(100)

    assert drain(queue) == ["x"]

    (job,) = store.queue("reports").jobs()
    assert (job.payload, job.group, job.name, job.priority) == ({"n": 1}, "a", "sum", 3)
    assert job.headers == {"trace": "1", "rota-batch": str(batch.id)}
    assert (job.enqueued_at, job.run_at, job.expires_at) == (1100, 1120, 1160)
    assert (job.max_attempts, job.visibility, job.backoff, job.keep_done, job.keep_dead) == (7, 11, 12, 13, 14)


def test_batch_members_keep_their_options(queue: Any) -> None:
    """Contract: B1."""
    specs = [JobSpec("low"), JobSpec("high", priority=1, group="a"), JobSpec("later", delay=5)]

    batch = queue.start_batch(specs, JobSpec("then"))

    assert claimed(queue) == ["high", "low"]
    assert [(job.payload, job.batch) for job in queue.jobs()] == [(spec.payload, batch.id) for spec in specs]


def test_batch_is_enqueued_in_one_commit(store: Any, queue: Any) -> None:
    """Contract: B1, X1."""
    with store.transaction() as tx:
        queue.start_batch(["lost"], JobSpec("lost"), tx=tx)
        queue.start_batch([], JobSpec("lost"), tx=tx)
        tx.rollback()
    assert (queue.jobs(), store.batches()) == ([], [])

    with store.transaction() as tx:
        queue.start_batch(["a"], JobSpec("then"), tx=tx)
        queue.start_batch([], JobSpec("at once"), tx=tx)
        assert queue.jobs() == []

    assert drain(queue) == ["a", "at once", "then"]


def test_invalid_member_stores_no_batch(store: Any, queue: Any) -> None:
    """Contract: B1, P1."""
    with pytest.raises(rota.PayloadError, match="nan is not"):
        queue.start_batch(["a", float("nan")], JobSpec("then"))
    with pytest.raises(rota.PayloadError, match="nan is not"):
        queue.start_batch(["a"], JobSpec(float("nan")))

    assert (queue.jobs(), store.batches()) == ([], [])


def test_invalid_batch_arguments_are_rejected(queue: Any) -> None:
    """Contract: B1, C6."""
    cases: list[tuple[dict[str, Any], str]] = [
        ({"then": "sum"}, "rota.JobSpec"),
        ({"then": JobSpec("sum", unique_key="a")}, "unique.key"),
        ({"then": JobSpec("sum"), "when": "dead"}, "when"),
        ({"then": JobSpec("sum"), "name": ""}, "name"),
    ]
    for invalid, message in cases:
        with pytest.raises((TypeError, ValueError), match=message):
            queue.start_batch(["a"], **invalid)
    with pytest.raises(ValueError, match="queue 'other'"):
        queue.start_batch([JobSpec("a", queue="other")], JobSpec("sum"))
    with pytest.raises(TypeError, match="got None"):
        queue.start_batch(None, JobSpec("sum"))

    assert queue.jobs() == []


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("duplicate", ["existing", "sibling"])
def test_duplicate_member_stores_nothing(store: Any, queue: Any, duplicate: str, in_transaction: bool) -> None:
    """Contract: B1, Q15."""
    queue.enqueue("earlier", unique_key="existing")
    specs = [JobSpec("a"), JobSpec("b", unique_key="sibling"), JobSpec("c", unique_key=duplicate)]

    with store.transaction() if in_transaction else nullcontext() as tx, pytest.raises(rota.DuplicateJob):
        queue.start_batch(specs, JobSpec("then"), tx=tx)

    assert (store.batches(), queue.find_key("sibling")) == ([], None)
    assert drain(queue) == ["earlier"]


def test_member_cannot_be_replaced(queue: Any) -> None:
    """The callback would otherwise run although the member's work was never done. Contract: B1, Q15."""
    queue.start_batch([JobSpec("member", unique_key="k")], JobSpec("then"))

    with pytest.raises(rota.DuplicateJob):
        queue.enqueue("replacement", unique_key="k", on_conflict="replace")

    assert drain(queue) == ["member", "then"]


def test_callback_in_a_transport_has_a_group(store: Any, queue: Any) -> None:
    """Contract: B1."""
    transport = store.transport("events")
    transport.publish("a", "first")

    batch = queue.start_batch([], JobSpec("then", queue="events"))
    queue.start_batch([], JobSpec("then", queue="events", group="b"))

    assert [transport.claim().group_id for _ in range(3)] == ["a", str(batch.id), "b"]


# Exactly one callback


def exhaust_leases(store: Any, queue: Any, clock: ManualClock) -> None:
    for _ in range(3):
        queue.claim_batch("worker", 10, visibility=1)
        clock.advance(2)
    queue.claim_one()


def expire(store: Any, queue: Any, clock: ManualClock) -> None:
    clock.advance(DAY)
    assert queue.claim_one() is None
    assert queue.stats().dead == 0
    queue.sweep_expired()


def ack_in_transaction(store: Any, queue: Any, clock: ManualClock) -> None:
    for job in queue.claim_batch("worker", 10):
        with store.transaction() as tx:
            job.ack(tx=tx)
    maintain(store)


def ack_all_in_one_transaction(store: Any, queue: Any, clock: ManualClock) -> None:
    jobs = queue.claim_batch("worker", 10)
    with store.transaction() as tx:
        for job in jobs:
            job.ack(tx=tx)
    maintain(store)


def retry(store: Any, queue: Any, clock: ManualClock) -> None:
    for _ in range(3):
        for job in queue.claim_batch("worker", 10):
            assert job.retry(delay=0)


OUTCOMES: dict[str, Callable[[Any, Any, ManualClock], Any]] = {
    "ack": lambda store, queue, clock: [job.ack() for job in queue.claim_batch("worker", 10)],
    "ack backwards": lambda store, queue, clock: [job.ack() for job in queue.claim_batch("worker", 10)[::-1]],
    "ack with a result": lambda store, queue, clock: [job.ack("result") for job in queue.claim_batch("worker", 10)],
    "ack_batch": lambda store, queue, clock: queue.ack_batch(queue.claim_batch("worker", 10), "worker"),
    "ack_batch by id": lambda store, queue, clock: queue.ack_batch(
        [job.id for job in queue.claim_batch("worker", 10)], "worker"
    ),
    "ack in transactions": ack_in_transaction,
    "ack in one transaction": ack_all_in_one_transaction,
    "fail": lambda store, queue, clock: [job.fail() for job in queue.claim_batch("worker", 10)],
    "retry": retry,
    "lease expiry": exhaust_leases,
    "expire": expire,
    "cancel": lambda store, queue, clock: [queue.cancel(job.id) for job in queue.jobs()],
    "cancel while running": lambda store, queue, clock: [
        queue.cancel(job.id) for job in queue.claim_batch("worker", 10)
    ],
    "purge": lambda store, queue, clock: queue.purge(),
}


@pytest.mark.parametrize("finish", OUTCOMES.values(), ids=OUTCOMES)
def test_every_final_outcome_settles_a_member(store: Any, clock: ManualClock, finish: Callable[..., Any]) -> None:
    """Contract: B2."""
    kinds: dict[str, dict[str, Any]] = {"plain": {}, "grouped": {"group": "a"}, "kept": {"keep_done": DAY}}
    for size in (1, 3):
        for kind, options in kinds.items():
            queue, then = store.queue(f"{size} {kind}"), store.queue(f"after {size} {kind}")
            specs = [JobSpec(n, expires=DAY, **options) for n in range(size)]
            batch = queue.start_batch(specs, JobSpec("then", queue=then.name), when="settled")
            assert then.jobs() == []

            finish(store, queue, clock)

            stats = batch.stats()
            assert (stats.open, stats.done + stats.dead) == (0, size), kind
            assert [(job.payload, job.id) for job in then.jobs()] == [("then", stats.callback)], kind


def test_empty_batch_finishes_immediately(queue: Any) -> None:
    """Contract: B2."""
    batch = queue.start_batch([], JobSpec("then"))

    assert batch.stats().total == 0
    assert claimed(queue) == ["then"]


def test_requeued_member_is_still_open(queue: Any, clock: ManualClock) -> None:
    """Contract: B2."""
    queue.start_batch(["a"], JobSpec("then"))

    assert queue.claim_one().retry(delay=0)
    assert queue.claim_one().release()
    assert queue.claim_one(visibility=1) is not None
    clock.advance(2)

    assert drain(queue) == ["a", "then"]


def test_concurrent_acks_enqueue_one_callback(store: Any, queue: Any, in_thread: Any) -> None:
    """Contract: B2."""
    for _ in range(20):
        queue.start_batch(range(4), JobSpec("then", queue="then"))
        acks = [in_thread(job.ack) for job in queue.claim_batch("worker", 4)]
        assert all(finish.result(TIMEOUT) for finish in acks)
    maintain(store)

    assert len(store.queue("then").jobs()) == 20


def test_open_transaction_does_not_block_other_members(store: Any, queue: Any, in_thread: Any) -> None:
    """Except on single-writer engines. Contract: B2."""
    batch = queue.start_batch(range(4), JobSpec("then"))
    *others, last = queue.claim_batch("worker", 4)
    with store.transaction() as tx:
        assert last.ack(tx=tx)
        acks = [in_thread(job.ack) for job in others]
        if tx.connection is None or not hasattr(tx.connection, "in_transaction"):
            assert all(finish.result(TIMEOUT) for finish in acks)
            in_thread(maintain, store).result(TIMEOUT)
            assert batch.stats().callback is None

    assert all(finish.result(TIMEOUT) for finish in acks)
    maintain(store)
    assert claimed(queue) == ["then"]


def test_rolled_back_ack_does_not_finish_a_batch(store: Any, queue: Any) -> None:
    """Contract: B2, X2."""
    queue.start_batch(["a"], JobSpec("then"))
    job = queue.claim_one()
    with store.transaction() as tx:
        assert job.ack(tx=tx)
        tx.rollback()
    maintain(store)
    assert claimed(queue) == []

    assert job.ack()

    assert claimed(queue) == ["then"]


def test_redrive_does_not_enqueue_a_second_callback(store: Any, queue: Any) -> None:
    """Contract: B2."""
    batch = queue.start_batch(["a", "b"], JobSpec("then"), when="settled")
    for _ in range(2):
        assert queue.claim_one().fail()
    queue.redrive([job.id for job in queue.dead_letters()])
    assert (batch.stats().open, batch.stats().dead) == (2, 0)

    assert drain(queue) == ["a", "b", "then"]
    maintain(store)

    assert claimed(queue) == []


# when="done"


@pytest.mark.parametrize("position", ["original", "tail"])
def test_dead_job_blocks_the_callback_until_it_succeeds(queue: Any, position: str) -> None:
    """Contract: B1."""
    batch = queue.start_batch(["a", "b"], JobSpec("then"), when="done")
    assert queue.claim_one().ack()
    for _ in range(2):
        assert queue.claim_one().fail()
        assert (batch.stats().dead, claimed(queue)) == (1, [])
        queue.redrive([job.id for job in queue.dead_letters()], position=position)

    assert drain(queue) == ["b", "then"]


@pytest.mark.parametrize("outcome", OUTCOMES)
def test_by_default_only_success_triggers_the_callback(
    store: Any, queue: Any, clock: ManualClock, outcome: str
) -> None:
    """Contract: B1."""
    queue.start_batch([JobSpec(n, expires=DAY) for n in range(2)], JobSpec("then", queue="then"))

    OUTCOMES[outcome](store, queue, clock)
    maintain(store)

    assert claimed(store.queue("then")) == (["then"] if outcome.startswith("ack") else [])


@pytest.mark.parametrize(
    "removal", ["cancel pending", "cancel processing", "purge pending", "purge processing", "purge dead"]
)
def test_removing_a_member_cancels_the_callback(store: Any, queue: Any, removal: str) -> None:
    """The other members still run. Contract: B1."""
    action, state = removal.split()
    batch = queue.start_batch([JobSpec("a", group="a"), "b"], JobSpec("then"))
    job = queue.jobs()[0] if state == "pending" else queue.claim_one()
    if state == "dead":
        assert job.fail()

    assert queue.cancel(job.id) if action == "cancel" else queue.purge(state, group="a")

    assert drain(queue) == ["b"]
    maintain(store)
    assert claimed(queue) == []
    assert (batch.stats().finished_at, batch.stats().callback) == (1000, None)


def test_purging_a_successful_member_keeps_the_callback(queue: Any) -> None:
    """Contract: B1."""
    queue.start_batch([JobSpec("a", keep_done=60), "b"], JobSpec("then"))
    assert queue.claim_one().ack()

    assert queue.purge("done") == 1

    assert drain(queue) == ["b", "then"]


def test_purging_open_and_successful_members_together_settles_the_batch(store: Any, queue: Any) -> None:
    """Contract: B1, B2."""
    queue.start_batch([JobSpec(n, keep_done=60) for n in range(3)], JobSpec("then"), when="settled")
    first, _, last = queue.claim_batch("worker", 3)
    assert queue.ack_batch([first, last]) == 2

    assert queue.purge() == 3

    maintain(store)
    assert claimed(queue) == ["then"]


def test_dead_member_is_retained_while_it_blocks_the_callback(queue: Any, clock: ManualClock) -> None:
    """Contract: B1."""
    batch = queue.start_batch([JobSpec("member", keep_dead=10)], JobSpec("then"))
    queue.enqueue("other", keep_dead=10)
    for _ in range(2):
        assert queue.claim_one().fail()
    clock.advance(10)
    queue.sweep_expired()
    assert [job.payload for job in queue.dead_letters()] == ["member"]

    batch.cancel()
    queue.sweep_expired()

    assert queue.jobs() == []


def test_settled_callback_sees_failures_despite_short_retention(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: B1, B3."""
    queue.start_batch([JobSpec(n, keep_dead=0) for n in range(3)], JobSpec("then"), when="settled")
    for outcome in ("fail", "ack", "fail"):
        assert getattr(queue.claim_one(), outcome)()
        clock.advance(60)
        queue.sweep_expired()

    callback = queue.claim_one()
    stats = store.batch(int(callback.headers["rota-batch"])).stats()

    assert (stats.total, stats.done, stats.dead) == (3, 1, 2)
    assert callback.ack()
    clock.advance(7 * DAY)
    maintain(store)
    queue.sweep_expired()
    assert queue.jobs() == []


# Inspection and cancellation


def test_batch_counts_its_jobs(queue: Any, clock: ManualClock) -> None:
    """Contract: B3."""
    batch = queue.start_batch([*range(5)], JobSpec("then", queue="reports"), name="import-42", when="settled")
    queue.enqueue("other")
    acked, failed, _ = queue.claim_batch("worker", 3)
    assert acked.ack()
    assert failed.fail()
    assert queue.cancel(queue.jobs("pending")[0].id)

    stats = batch.stats()

    assert (stats.total, stats.open, stats.dead, stats.done) == (5, 2, 1, 2)
    assert (stats.when, stats.enqueued_at, stats.finished_at) == ("settled", 1000, None)
    assert (stats.callback, stats.callback_queue) == (None, "reports")


def test_batches_can_be_looked_up_by_id_and_name(store: Any, open_store: Any, queue: Any) -> None:
    """Contract: B3."""
    first = queue.start_batch(["a"], JobSpec("then"), name="import")
    second = queue.start_batch(["b"], JobSpec("then"))
    third = store.queue("other").start_batch(["c"], JobSpec("then"), name="import")
    other = open_store()

    fetched = other.batch(first.id)

    assert (fetched.id, fetched.name, fetched.queue, fetched.stats()) == (first.id, "import", "mail", first.stats())
    assert other.batch(third.id + 1000) is None
    assert [batch.id for batch in other.batches()] == [third.id, second.id, first.id]
    assert [batch.id for batch in other.batches("import")] == [third.id, first.id]
    assert [batch.id for batch in other.batches(limit=1, after=third.id)] == [second.id]
    assert other.batches("unknown") == []


def test_cancelling_a_batch_deletes_the_pending_jobs_and_the_callback(store: Any, queue: Any) -> None:
    """Running members are unaffected. Contract: B3."""
    batch = queue.start_batch([JobSpec(n, unique_key=str(n)) for n in range(5)], JobSpec("then"))
    queue.enqueue("other")
    running = queue.claim_one()

    assert batch.cancel() == 4

    assert (batch.stats().open, batch.stats().done, batch.stats().callback) == (1, 4, None)
    assert batch.cancel() == 0
    assert running.ack()
    maintain(store)
    assert claimed(queue) == ["other"]
    assert queue.enqueue("new", unique_key="3") != running.id


def test_cancelling_a_batch_deletes_a_pending_callback(store: Any, queue: Any) -> None:
    """A running callback is unaffected. Contract: B3."""
    then = store.queue("then")
    for is_running in (True, False):
        batch = queue.start_batch([], JobSpec("then", queue="then"))
        job = then.claim_one() if is_running else None

        assert batch.cancel() == 0

        assert then.stats().pending == 0
        assert job is None or job.ack()


def test_sweep_deletes_old_batches_and_their_dead_members(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: B3, Q12."""
    queue.start_batch([JobSpec("member", keep_dead=DAY)], JobSpec("then"), when="settled")
    assert queue.claim_one().fail()
    assert queue.claim_one().ack()
    clock.set(1000 + 7 * DAY - 0.000001)
    queue.sweep_expired()
    assert (len(store.batches()), queue.stats().dead) == (1, 1)

    clock.set(1000 + 7 * DAY)

    assert queue.sweep_expired() == 0
    assert (len(store.batches()), queue.stats().dead) == (0, 0)


def test_batch_is_deleted_a_week_after_it_finishes(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: B3."""
    ended = queue.start_batch([], JobSpec("then"))
    assert queue.claim_one().ack()
    waiting = queue.start_batch(["a"], JobSpec("then"))
    clock.advance(7 * DAY - 1)
    maintain(store)
    assert ended.stats().total == 0

    clock.advance(1)
    maintain(store)

    assert [batch.id for batch in store.batches()] == [waiting.id]
    with pytest.raises(LookupError):
        ended.stats()


@pytest.mark.parametrize("state", ["delayed", "running", "dead", "redriven to the tail"])
@pytest.mark.parametrize("ending", ["ack", "purge"])
def test_batch_lasts_as_long_as_its_callback(
    store: Any, queue: Any, clock: ManualClock, state: str, ending: str
) -> None:
    """Contract: B3."""
    then = store.queue("then", visibility=30 * DAY, keep_done=30 * DAY)
    callback = JobSpec("then", queue="then", delay=9 * DAY if state == "delayed" else 0, visibility=30 * DAY)
    batch = queue.start_batch([JobSpec("member", keep_dead=DAY)], callback, when="settled")
    assert queue.claim_one().fail()
    job = then.claim_one()
    if state in ("dead", "redriven to the tail"):
        assert job.fail()

    for _ in range(2):
        clock.advance(8 * DAY)
        if state == "redriven to the tail":
            then.redrive([dead.id for dead in then.jobs("dead")], position="tail")
        queue.sweep_expired()
        assert batch.stats().dead == 1

    if ending == "purge":
        then.purge()
    else:
        then.redrive([dead.id for dead in then.jobs("dead")])
        assert (then.claim_one() or job).ack()
    clock.advance(3600)
    queue.sweep_expired()
    assert (store.batches(), queue.stats().dead) == ([], 0)

"""The operations that delete a job or ask it to stop. The model covers their effect on claim order and unique keys."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import wait as wait_for
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import TIMEOUT
from rota.errors import EngineBusy
from rota.model.rows import Settlement
from rota.model.rules import CANCELLED_EARLY, CHUNK_SIZE
from rota.testing.clock import ManualClock
from rota.utils.units import HOUR
from support.checkpoints import save_checkpoint

STATES = ["waiting", "running", "lease expired", "expired", "dead", "done"]


def prepare(queue: Any, clock: ManualClock, state: str, has_started: bool) -> tuple[int, Any]:
    """Return a batch and its only member, in a state."""
    member = rota.JobSpec("x", expires=60, max_attempts=1, keep_done=3600)
    batch = queue.start_batch([member], then=rota.JobSpec("then", queue="callbacks"), when="settled")
    job = queue.claim_one(visibility=30)
    if has_started:
        assert job.context.engine.signal(job.id, "workflow", "")
    if state in ("waiting", "expired"):
        wait(job)
    elif state in ("dead", "done"):
        job.fail() if state == "dead" else job.ack()
    clock.advance({"running": 30, "lease expired": 30.000001, "expired": 60}.get(state, 0))
    return batch.id, job


def wait(job: Any) -> None:
    assert job.context.engine.settle([Settlement(job.claim, "release", HOUR, wake_on="signal:go")]) == ["pending"]


@pytest.mark.parametrize("route", ["request", "request to a child", "parent"])
@pytest.mark.parametrize("has_started", [False, True])
@pytest.mark.parametrize("state", STATES)
def test_a_job_is_deleted_or_asked_to_stop(
    queue: Any, clock: ManualClock, state: str, has_started: bool, route: str
) -> None:
    """Contract: F16."""
    batch, job = prepare(queue, clock, state, has_started)
    engine, is_child = job.context.engine, route != "request"
    stays_finished = state == "done" or (state == "dead" and not has_started)
    is_asked = not stays_finished and (has_started or (is_child and state == "running"))

    if route == "parent":
        assert engine.cancel_children(batch) == [job.id] * is_asked
    else:
        assert engine.request_cancel(job.id, False, is_child) == (not stays_finished)

    record = queue.get_job(job.id)
    assert engine.checkpoint_values(job.id, ["cancel"]) == ["" if is_asked else None]
    if not is_asked:
        assert (record and record.state) == (state if stays_finished else None)
    elif state == "running":
        assert (record.state, record.expires_at) == ("processing", None)
    else:
        clock.advance(60)
        assert queue.sweep_expired() == 0
        assert queue.claim_one().attempts == 1


def test_a_request_ends_one_wait_of_a_running_job(queue: Any, clock: ManualClock) -> None:
    """Contract: F16."""
    _, job = prepare(queue, clock, "running", has_started=True)
    assert job.context.engine.request_cancel(job.id)

    wait(job)
    wait(queue.claim_one())
    assert job.context.engine.request_cancel(job.id)
    assert queue.claim_one() is None


def test_a_dead_workflow_is_redriven_only_once(queue: Any, clock: ManualClock) -> None:
    """Contract: F16."""
    batch, job = prepare(queue, clock, "dead", has_started=True)
    assert job.context.engine.cancel_children(batch) == [job.id]
    queue.claim_one().fail()

    assert job.context.engine.cancel_children(batch) == []
    assert not job.context.engine.request_cancel(job.id)
    assert queue.claim_one() is None


@pytest.mark.parametrize("ending", ["retry", "release", "crash"])
def test_a_request_refunds_the_last_attempt(queue: Any, clock: ManualClock, ending: str) -> None:
    """Contract: F16."""
    _, job = prepare(queue, clock, "running", has_started=True)
    assert job.context.engine.request_cancel(job.id)
    assert save_checkpoint(job.context.engine, job.claim, "step:charge", "")

    {"retry": lambda: job.retry(delay=0), "release": job.release, "crash": lambda: clock.advance(31)}[ending]()
    assert queue.claim_one().attempts == 1


def test_a_job_that_is_being_cancelled_refuses_duplicates_until_it_finishes(queue: Any) -> None:
    """Contract: F16, Q15."""
    job_id = queue.enqueue("x", unique_key="k", unique_for=60)
    job = queue.claim_one()
    assert queue.signal(job_id, "go", 1)
    assert queue.request_cancel(job_id)

    with pytest.raises(rota.DuplicateJob, match=r"'mail'.*'k'.*being cancelled") as caught:
        queue.enqueue("y", unique_key="k")
    assert caught.value.job == job_id

    assert job.fail()
    assert queue.enqueue("y", unique_key="k") == job_id


def test_a_request_keeps_the_key_past_the_jobs_expiry(store: Any, queue: Any, clock: ManualClock) -> None:
    """Cancelling the key's previous holder does not free it. Contract: F16, Q15, X1."""
    previous = queue.enqueue("expired", unique_key="k", expires=0)

    with store.transaction() as tx:
        job_id = queue.enqueue("x", unique_key="k", expires=5, tx=tx)
        assert queue.signal(job_id, "go", 1, tx=tx)
        assert queue.request_cancel(job_id, tx=tx)
        clock.advance(5)
        assert queue.request_cancel(previous, tx=tx)
        with pytest.raises(rota.DuplicateJob):
            queue.enqueue("y", unique_key="k", tx=tx)

    assert queue.find_key("k") == job_id


def test_a_deletion_frees_the_key_within_its_transaction(store: Any, queue: Any) -> None:
    """Even with `unique_for`. Contract: Q10, Q15, X1."""
    job_id = queue.enqueue("old", unique_key="k", unique_for=60)

    with store.transaction() as tx:
        assert queue.request_cancel(job_id, tx=tx)
        new = queue.enqueue("new", unique_key="k", tx=tx)

    assert [job.id for job in queue.jobs()] == [queue.find_key("k")] == [new] != [job_id]


def cancel_beside(store: Any, in_thread: Callable[..., Any], write: Callable[[Any], Any], cancel: Any) -> Any:
    """Start `cancel` while a transaction that has made a write is open, and return its result after the commit."""
    with store.transaction() as tx:
        assert write(tx)
        call = in_thread(cancel)
        wait_for([call], timeout=0.2)
    return cancel() if isinstance(call.exception(TIMEOUT), EngineBusy) else call.result()


def test_a_request_waits_for_an_open_transaction(
    store: Any, queue: Any, clock: ManualClock, in_thread: Callable[..., Any]
) -> None:
    """Contract: F16, X2."""
    _, job = prepare(queue, clock, "running", has_started=True)

    assert not cancel_beside(store, in_thread, lambda tx: job.ack(tx=tx), lambda: queue.request_cancel(job.id))
    assert queue.get_job(job.id).state == "done"
    assert job.context.engine.checkpoint_values(job.id, ["cancel"]) == [None]


def test_cancelling_children_waits_for_an_open_transaction(
    store: Any, queue: Any, clock: ManualClock, in_thread: Callable[..., Any]
) -> None:
    """Contract: F16, X2."""
    batch, job = prepare(queue, clock, "running", has_started=False)
    engine = job.context.engine

    # Once it is released, the child is deleted. A call that had not waited would take it for running, and keep it.
    assert cancel_beside(store, in_thread, lambda tx: job.release(tx=tx), lambda: engine.cancel_children(batch)) == []
    assert queue.get_job(job.id) is None


def test_deleting_the_children_settles_their_batch(store: Any, queue: Any) -> None:
    """Contract: B1, F16."""
    members = [rota.JobSpec(number) for number in range(CHUNK_SIZE + 1)]
    batch = queue.start_batch(members, then=rota.JobSpec("then"), when="settled")
    other = queue.enqueue("other")

    assert queue.context.engine.cancel_children(batch.id) == []
    assert [job.payload for job in queue.jobs()] == ["other", "then"]
    assert queue.request_cancel(other)


@pytest.mark.parametrize("route", ["request", "transaction", "parent"])
@pytest.mark.parametrize("elapsed", [59.999999, 60])
def test_a_signalled_job_that_is_not_yet_due_becomes_a_dead_letter(
    store: Any, clock: ManualClock, route: str, elapsed: float
) -> None:
    """Contract: F16."""
    queue = store.queue("articles", ordered=True, on_dead="pause")
    members = [rota.JobSpec("x", group="a", delay=60)]
    batch = queue.start_batch(members, then=rota.JobSpec("then", queue="callbacks"), when="settled")
    (job_id,), engine = [job.id for job in queue.jobs("pending")], queue.context.engine
    next_id = queue.enqueue("next", group="a")
    assert queue.signal(job_id, "paid", 1)
    clock.advance(elapsed)
    is_early = elapsed < 60

    if route == "parent":
        assert engine.cancel_children(batch.id) == [job_id] * (not is_early)
    elif route == "request":
        assert queue.request_cancel(job_id)
    else:
        with store.transaction() as tx:
            assert queue.request_cancel(job_id, tx=tx)
            assert queue.request_cancel(job_id, tx=tx) == (not is_early)

    record = queue.get_job(job_id)
    assert (record.state, record.last_error) == (("dead", CANCELLED_EARLY) if is_early else ("pending", None))
    assert engine.checkpoint_values(job_id, ["cancel", "signal:paid"]) == ["", "1"]
    assert queue.claim_one().id == (next_id if is_early else job_id)


@pytest.mark.parametrize("outcome", ["retry", "release"])
@pytest.mark.parametrize("is_requested", [False, True])
@pytest.mark.parametrize("wake_on_cancel", [False, True])
def test_a_waiting_request_can_end_the_delay_of_a_settlement(
    queue: Any, clock: ManualClock, outcome: Any, is_requested: bool, wake_on_cancel: bool
) -> None:
    """The request also refunds the only attempt, which the claim does not show. Contract: F16."""
    _, job = prepare(queue, clock, "running", has_started=True)
    engine = job.context.engine
    assert not is_requested or engine.request_cancel(job.id)
    states = engine.settle([Settlement(job.claim, outcome, HOUR, wake_on_cancel=wake_on_cancel)])
    assert states == ["dead" if outcome == "retry" and not is_requested else "pending"]
    assert (queue.claim_one() is not None) == (is_requested and wake_on_cancel)


@pytest.mark.parametrize("is_requested", [False, True])
@pytest.mark.parametrize("wake_on_cancel", [False, True])
def test_a_last_retry_dead_letters_unless_it_finds_a_request(
    queue: Any, is_requested: bool, wake_on_cancel: bool
) -> None:
    """Contract: F16, Q7."""
    queue.enqueue("x", max_attempts=3)
    job = queue.claim_one()
    engine, is_spared = job.context.engine, is_requested and wake_on_cancel
    assert engine.signal(job.id, "workflow", "")
    assert not is_requested or engine.request_cancel(job.id)

    states = engine.settle([Settlement(job.claim, "retry", HOUR, wake_on_cancel=wake_on_cancel, is_last=True)])

    assert states == ["pending" if is_spared else "dead"]
    assert queue.get_job(job.id).reason == (None if is_spared else "max attempts exceeded")
    assert (queue.claim_one() is not None) == is_spared


@pytest.mark.parametrize("state", ["running", "lease expired"])
def test_only_a_valid_lease_ends_a_job_as_cancelled(queue: Any, clock: ManualClock, state: str) -> None:
    """Contract: F16."""
    _, job = prepare(queue, clock, state, has_started=True)
    engine, is_valid = job.context.engine, state == "running"
    assert engine.settle([Settlement(job.claim, "release", is_cancelled=True)]) == [is_valid and "cancelled"]
    assert (engine.get(job.id) is None) == is_valid

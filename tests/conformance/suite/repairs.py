"""Repairing a job that is still pending, and replacing one whose worker has recorded a mismatch."""

from contextlib import nullcontext

import pytest

import rota
from conformance.suite.fixtures import claimed, drain
from rota.model.checkpoints import STARTED
from rota.model.rows import OutputRow
from rota.model.rules import MISMATCH_RECORD
from support.sample_queue import SOON, SampleQueue, control_queue


def put_off(queue, *output, **options):
    """Enqueue a job, and release it with a delay once it has stored this output."""
    job_id = queue.enqueue("old", **options)
    job = queue.claim_one()
    queue.context.engine.save_output([OutputRow(job.claim, name, "1") for name in output])
    assert job.release(delay=60)
    return job_id


def test_a_checkpoint_that_a_repair_replaces_keeps_its_time(queue, clock):
    """Contract: F17."""
    job_id, handle = queue.enqueue("flow"), queue.context.engine
    for name in STARTED, "step:a":
        handle.signal(job_id, name, "old")
    (old,) = handle.checkpoints([job_id], "step:")
    clock.advance(1)

    handle.repair(handle.get(job_id), {"step:a": "new", "step:b": "new"})

    stored = {row.name: (row.value, row.at - old.at) for row in handle.checkpoints([job_id], "step:")}
    assert stored == {"step:a": ("new", 0), "step:b": ("new", 1_000_000)}


@pytest.mark.parametrize("kind", ["plain", "limited", "ordered", "transport"])
def test_repairing_a_pending_job_is_like_running_it_now(sync_store, clock, kind):
    """Whether it is delayed, parked, paused, expired or behind another job. Contract: F17, Q9, L5, L7, T4."""
    sample = SampleQueue(sync_store, "mail", kind)
    with control_queue(clock, kind) as control:
        clock.advance(SOON + 1)
        for job in sample.queue.jobs("pending"):
            for each in sample, control:
                assert each.engine.signal(each.ids[job.payload], "step:old", "1")
            row = sample.engine.repair(sample.engine.get(job.id), {"step:old": None, "step:new": "2"})
            control.queue.run_now(control.ids[job.payload])

            assert (row.id, row.old_id, row.group) == (job.id, job.id, job.group), job.payload
            assert row.group_paused == (job.group == "paused"), job.payload
            assert sample.engine.checkpoint_values(job.id, ["step:old", "step:new"]) == [None, "2"], job.payload

        assert sample.behaviour() == control.behaviour()


@pytest.mark.parametrize("change", ["claimed", "lease expired", "retried", "done", "cancelled", "updated"])
def test_a_repair_leaves_a_job_alone_that_has_changed_since_it_was_read(queue, clock, change):
    """Contract: F17."""
    job_id, handle = queue.enqueue("x", keep_done=600), queue.context.engine
    assert handle.signal(job_id, "step:a", "old")
    stale = handle.get(job_id)
    if change == "updated":
        assert queue.update([job_id], run_at=clock.now() + 60).ids == [job_id]
    else:
        job = queue.claim_one(visibility=30)
        if change == "lease expired":
            clock.advance(31)
        elif change == "retried":
            assert job.retry(delay=60)
        elif change != "claimed":
            assert job.ack() if change == "done" else queue.cancel(job_id)
    before = queue.jobs(), handle.checkpoints([job_id])

    assert handle.repair(stale, {"step:a": None, "step:b": "new"}) is None

    assert (queue.jobs(), handle.checkpoints([job_id])) == before


def test_a_repaired_job_keeps_its_attempts_its_key_and_its_place(store):
    """Contract: F17, L5, Q15."""
    queue = store.queue("ledger", ordered=True)
    job_id, handle = queue.enqueue("first", group="a", unique_key="k"), queue.context.engine
    queue.enqueue("second", group="a")
    assert handle.signal(job_id, STARTED, "")
    assert queue.claim_one().retry(delay=60)

    assert handle.repair(handle.get(job_id), {"step:a": "1"}).id == job_id

    assert (queue.get_job(job_id).attempts, queue.find_key("k")) == (1, job_id)
    assert drain(queue) == ["first", "second"]


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("state", ["nothing else", "output", "a signal"])
def test_only_the_record_of_a_mismatch_is_ignored_by_a_replacement(store, queue, state, in_transaction):
    """Contract: F11, Q15."""
    job_id = put_off(queue, MISMATCH_RECORD, *(["~log"] if state == "output" else []), unique_key="k")
    if state == "a signal":
        assert queue.signal(job_id, "go", 1)
    is_replaced = state == "nothing else"

    with (
        nullcontext() if is_replaced else pytest.raises(rota.DuplicateJob),
        store.transaction() if in_transaction else nullcontext() as tx,
    ):
        assert queue.enqueue("new", unique_key="k", on_conflict="replace", tx=tx) == job_id

    assert queue.get_job(job_id).payload == ("new" if is_replaced else "old")
    assert claimed(queue) == (["new"] if is_replaced else [])


def test_a_job_moves_with_the_record_of_its_mismatch(store, queue):
    """Contract: F11, Q18."""
    job_id, target = put_off(queue, MISMATCH_RECORD, unique_key="k"), store.queue("bulk")

    assert queue.update([job_id], move_to="bulk", force=True).ids == [job_id]

    assert target.context.engine.checkpoint_values(job_id, [MISMATCH_RECORD]) == ["1"]
    assert target.enqueue("new", unique_key="k", on_conflict="replace") == job_id
    assert claimed(target) == ["new"]

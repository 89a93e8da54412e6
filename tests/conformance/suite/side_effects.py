"""What a call must leave alone: other queues and, if it is refused, its own."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from conformance.suite.fixtures import claimed
from rota.model.rows import Claim, OutputRow, Settlement
from rota.testing.clock import ManualClock
from rota.utils.units import SECOND
from support.checkpoints import save_checkpoint
from support.sample_queue import LATER, SOON, SampleQueue, control_queue


def check_leases_are_refused(sample: SampleQueue, claims: list[Claim]) -> None:
    """Try every call that takes a lease. This bypasses the client, which refuses some without asking the engine."""
    engine = sample.engine
    for claim in claims:
        assert engine.settle([Settlement(claim, "ack")]) == [False], claim.payload
        assert not save_checkpoint(engine, claim, "step:a", "2"), claim.payload
    for outcome, options in {
        "ack": {"result": "1"},
        "retry": {"delay": SECOND, "error": "late", "pause": "queue"},
        "release": {"delay": SECOND, "wake_on": "signal:late"},
        "fail": {"error": "late"},
    }.items():
        settlements = [Settlement(claim, outcome, **options) for claim in claims]
        assert engine.settle(settlements, skip_locked=outcome == "ack") == [False] * len(claims)
    assert not any(engine.heartbeat(claims, SECOND, ['[0.5,"late"]'] * len(claims)))
    engine.save_output([OutputRow(claim, "~late", "1") for claim in claims])

    with sample.store.transaction() as tx:
        in_transaction = sample.store.session.write_target(tx, False).bind(engine)
        assert not any(in_transaction.heartbeat(claims, SECOND))
        for claim in claims:
            with pytest.raises(rota.LeaseLost):
                in_transaction.settle(
                    [Settlement(sample.new_lease.claim, "ack"), Settlement(claim, "ack")], strict=True
                )


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", "limited", "transport"])
def test_calls_change_no_other_queue(sync_store: rota.Store, clock: ManualClock, kind: str) -> None:
    """Two queues with the same groups and keys each behave as if they were alone. Contract: Q4, Q12, Q15, L2, L7."""
    # One name is a prefix of the other, in case an engine searches by key range.
    first, second = SampleQueue(sync_store, "mail", kind), SampleQueue(sync_store, "mail 2", kind)
    with control_queue(clock, kind) as control:
        for seconds, order in (SOON + 1, [first, second]), (LATER, [second, first]):
            clock.advance(seconds)
            expected = control.behaviour()
            for sample, neighbour in order, reversed(order):
                before = neighbour.contents()
                assert sample.behaviour() == expected
                assert neighbour.contents() == before


def test_queues_that_are_filled_in_turn_stay_apart(sync_store: rota.Store) -> None:
    """Their IDs interleave, so no range of IDs or times separates them. Contract: L2, L11."""
    queues = sync_store.queue("mail", ordered=True), sync_store.queue("billing")
    for number in range(30):
        for queue in queues:
            queue.enqueue([queue.name, number], group=str(number))

    for queue in queues:
        assert claimed(queue) == [[queue.name, number] for number in range(30)]


def test_statistics_count_no_other_queue(sync_store: rota.Store, clock: ManualClock) -> None:
    """Contract: Q14."""
    queue, neighbour = sync_store.queue("mail"), SampleQueue(sync_store, "billing", "limited")
    assert queue.cancel(queue.enqueue("x"))
    clock.advance(SOON + 1)
    neighbour.catch_up()

    with rota.open("memory://", clock=clock) as empty_store:
        assert queue.stats() == empty_store.queue("mail").stats()
    assert queue.groups() == queue.failures() == queue.failures(retrying=True) == queue.jobs("processing") == []


@pytest.mark.parametrize("kind", ["plain", "transport"])
def test_another_queues_ids_and_leases_are_unknown(sync_store: rota.Store, clock: ManualClock, kind: str) -> None:
    """Contract: Q6, Q9, Q10, Q11, D3, F1, F7."""
    sample, neighbour = SampleQueue(sync_store, "mail", kind), SampleQueue(sync_store, "billing", kind)
    queue, ids = sample.queue, list(neighbour.ids.values())
    with control_queue(clock, kind) as control:
        clock.advance(SOON + 1)
        before = sample.contents(), neighbour.contents()

        check_leases_are_refused(sample, [job.claim for job in (*neighbour.leases.values(), neighbour.new_lease)])
        for label in ("ready", "delayed", "running", "awaiting a signal", "batch member", "dead", "done"):
            job_id = neighbour.ids[label]
            for call in (queue.get_job, queue.cancel, queue.request_cancel, queue.run_now):
                assert not call(job_id), label
            assert not queue.signal(job_id, "go", 1), label
            assert sample.engine.checkpoint_values(job_id, ["step:a"]) == [None], label
        assert queue.ack_batch(ids, "worker") == queue.redrive(ids).count == queue.purge(ids=ids) == 0
        assert sample.engine.redrive(ids, "original") == sample.engine.checkpoints(ids) == []
        assert sample.engine.delete_orphans(ids) == [sample.ids["cancelled"]]

        assert (sample.contents(), neighbour.contents()) == before
        assert neighbour.behaviour() == control.behaviour()


@pytest.mark.parametrize(
    ("kind", "is_redelivered"), [("plain", False), ("plain", True), ("ordered", False), ("transport", True)]
)
def test_lost_leases_change_nothing(
    sync_store: rota.Store, clock: ManualClock, kind: str, is_redelivered: bool
) -> None:
    """However a lease ended, and whoever holds the job now. Contract: Q6, Q13, T3, X3, F1, O2."""
    sample = SampleQueue(sync_store, "mail", kind)
    with control_queue(clock, kind) as control:
        clock.advance(SOON + 1)
        if is_redelivered:
            assert sample.claim_all() == control.claim_all()
        before = sample.contents()

        check_leases_are_refused(sample, [job.claim for label, job in sample.leases.items() if "running" not in label])

        assert sample.contents() == before
        clock.advance(SOON)
        assert sample.behaviour() == control.behaviour()


@pytest.mark.parametrize("kind", ["plain", "ordered"])
def test_refused_enqueues_and_commands_change_nothing(sync_store: rota.Store, clock: ManualClock, kind: str) -> None:
    """Contract: Q9, Q10, Q15, B1, D3, L7, L9."""
    sample = SampleQueue(sync_store, "mail", kind)
    queue, ids = sample.queue, sample.ids

    def enqueue_duplicates(tx: Any) -> None:
        for key in ("ready", "running", "lease expired", "awaiting a signal", "gone with a held key"):
            options = {"unique_key": key, "unique_for": 2 * LATER, "delay": 5, "priority": 5, "tx": tx}
            assert queue.enqueue("new", **options) == ids[key]
            with pytest.raises(rota.DuplicateJob):
                queue.enqueue("new", on_conflict="raise" if key == "ready" else "replace", **options)
            with pytest.raises(rota.DuplicateJob):
                queue.start_batch([sample.spec("done"), sample.spec(key)], rota.JobSpec("callback"), tx=tx)

    with control_queue(clock, kind) as control:
        clock.advance(SOON + 1)
        sample.catch_up()
        before = sample.contents()

        enqueue_duplicates(None)
        with sync_store.transaction() as tx:
            enqueue_duplicates(tx)
        for label in ("done", "dead", "cancelled", "gone with a held key"):
            assert not queue.cancel(ids[label]), label
        for label in ("ready", "running", "lease expired", "delay ended", "expired", "dead"):
            assert not queue.run_now(ids[label]), label
        for label in ("done", "cancelled"):
            assert not queue.signal(ids[label], "go", 1), label
        assert queue.redrive([ids[label] for label in ("delayed", "running", "expired", "done")]).count == 0
        assert queue.ack_batch(list(ids.values()), "another worker") == 0
        assert not queue.resume()
        with pytest.raises(ValueError, match="ordered"):
            sync_store.configure("mail", ordered=kind != "ordered", max_running=1)

        assert sample.contents() == before
        assert len(sync_store.batches()) == 1
        assert sample.behaviour() == control.behaviour()

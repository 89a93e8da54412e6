"""A job can get its ID long before it is stored, and so arrive after jobs with higher IDs."""

from __future__ import annotations

import pytest

import rota
from conformance.suite.fixtures import claimed, drain
from rota import JobSpec
from rota.testing.clock import ManualClock
from support.reserved_ids import ids_of, reserve, store_reserved


def test_reserving_ids_stores_nothing(sync_store: rota.Store) -> None:
    """Contract: C10."""
    queue = sync_store.queue("mail")
    assert reserve(queue) == []
    first, second = ids_of(reserve(queue, "a", JobSpec("b", group="ada", unique_key="k")))

    assert (queue.jobs(), queue.groups(), queue.find_key("k"), sync_store.queues()) == ([], [], None, [])
    assert first < second <= sync_store.session.engine.transfer.last_id() < queue.enqueue("next")


def test_jobs_are_stored_under_their_reserved_ids(sync_store: rota.Store) -> None:
    """Some are left out, out of order, unlike their neighbours, duplicates or new. Contract: C10, Q15."""
    queue = sync_store.queue("mail")
    keyed = JobSpec("keyed", unique_key="k")
    a, _, b, c, d, holder, duplicate, e = reserve(
        queue, "a", "x", "b", "c", JobSpec("d", priority=1), keyed, keyed, "e"
    )
    between = queue.enqueue("between")

    *ids, new = store_reserved(queue, a, c, b, d, holder, duplicate, e, *queue.context.new_jobs(["new"]))

    assert ids == ids_of([a, c, b, d, holder, holder, e])
    assert [job.id for job in queue.jobs()] == [*ids_of([a, b, c, d, holder, e]), between, new]
    assert [job.payload for job in queue.jobs()] == ["a", "b", "c", "d", "keyed", "e", "between", "new"]


def test_a_reserved_jobs_times_count_from_its_enqueue(sync_store: rota.Store, clock: ManualClock) -> None:
    """Contract: C10, L1."""
    queue = sync_store.queue("mail")
    jobs = reserve(queue, "reserved", JobSpec("delayed", delay=5))
    queue.enqueue("stored first")
    clock.advance(10)
    store_reserved(queue, *jobs)

    assert drain(queue) == ["stored first", "reserved"]


@pytest.mark.parametrize("kind", ["ordered", "transport"])
@pytest.mark.parametrize("higher", ["pending", "running", "retrying", "dead"])
def test_a_reserved_id_takes_its_place_in_its_group(
    sync_store: rota.Store, clock: ManualClock, kind: str, higher: str
) -> None:
    """It never runs beside the job that has overtaken it. Contract: L5, T4."""
    if kind == "transport":
        sync_store.transport("events").claim()
    queue = sync_store.queue("events", ordered=True)
    late = reserve(queue, JobSpec("lower", group="ada"))
    queue.enqueue("higher", group="ada")
    job = None if higher == "pending" else queue.claim_one()
    if higher == "retrying":
        job.retry(delay=5)
    elif higher == "dead":
        job.fail()

    store_reserved(queue, *late)

    if higher == "running" or (higher, kind) == ("retrying", "transport"):
        assert claimed(queue) == []
        job.release()
        clock.advance(6)
    (lower,) = queue.claim_batch("worker", 2)
    clock.advance(6)
    assert (lower.payload, claimed(queue)) == ("lower", [])
    lower.ack()
    assert drain(queue) == ([] if higher == "dead" else ["higher"])


@pytest.mark.parametrize("state", ["pending", "done", "dead"])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_reserved_id_never_replaces_a_job(sync_store: rota.Store, state: str, in_transaction: bool) -> None:
    """Contract: C10."""
    queue, engine = sync_store.queue("mail", keep_done=60), sync_store.session.engine
    used, free = reserve(queue, "first", "free")
    store_reserved(queue, used)
    if state != "pending":
        job = queue.claim_one()
        assert job.ack() if state == "done" else job.fail()

    transaction = engine.begin() if in_transaction else None
    target = transaction.queue(queue.context.engine) if transaction else queue.context.engine
    with pytest.raises(rota.EngineUnavailable, match=f"ID {used.reserved_id} is no longer available") as caught:
        target.enqueue([free, used._replace(payload='"second"')])
    if transaction:
        transaction.commit(lambda: None)

    assert caught.value.permanent
    assert [(job.payload, job.state) for job in queue.jobs()] == [("first", state)]


def test_reserved_ids_lead_to_their_partitions(sync_store: rota.Store) -> None:
    """The reservation is the queue's first use. Contract: C10, L12."""
    queue = sync_store.queue("imports", partitions=4, ordered=True)
    specs = [JobSpec(n, **{option: f"name-{n}"}) for option in ("group", "unique_key", "name") for n in range(6)]
    jobs = [job for spec in specs for job in reserve(queue, spec)]
    for number in range(6):
        queue.enqueue("behind", group=f"name-{number}")

    ids = [job_id for job in jobs for job_id in store_reserved(queue, job)]

    assert ids == ids_of(jobs) == [queue.get_job(job_id).id for job_id in ids]
    assert [queue.find_key(f"name-{number}") for number in range(6)] == ids[6:12]
    assert sorted(job.id for job in queue.claim_batch("worker", 100)) == sorted(ids)

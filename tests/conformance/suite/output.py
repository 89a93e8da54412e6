"""The storage of a job's output."""

from __future__ import annotations

from typing import Any

from rota.model.rows import OutputRow
from rota.testing.clock import ManualClock


def save(queue: Any, job: Any, **rows: str) -> None:
    queue.context.engine.save_output([OutputRow(job.claim, f"~{name}", value) for name, value in rows.items()])


def read(queue: Any, job: Any, *names: str) -> list[str | None]:
    return list(queue.context.engine.checkpoint_values(job.id, [f"~{name}" for name in names]))


def test_output_is_fenced_and_only_grows(queue: Any, clock: ManualClock) -> None:
    """Contract: O2."""
    queue.enqueue_many(["stale", "other"])
    stale, other = queue.claim_one(visibility=10), queue.claim_one()
    save(queue, stale, head="2", chunk="é")
    save(queue, stale, head="1")
    clock.advance(10.000001)

    queue.context.engine.save_output([OutputRow(job.claim, "~late", "1") for job in (stale, other)])
    current = queue.claim_one()
    save(queue, stale, head="3")

    assert read(queue, current, "late", "head", "chunk") == [None, "2", "é"]
    assert read(queue, other, "late") == ["1"]


def test_output_is_read_up_to_a_size(queue: Any) -> None:
    """A chunk above the limit is still read. Contract: O2."""
    queue.enqueue("job")
    job, chunks = queue.claim_one(), ["a", "éé", "c" * 100]
    save(queue, job, **{str(number): chunk for number, chunk in enumerate(chunks)})

    pages = [queue.context.engine.read_output(job.id, ["~0", "~1", "~2", "~3"], size) for size in (1, 5, 6, 105, 106)]

    assert pages == [chunks[:1], chunks[:2], chunks, chunks, [*chunks, None]]


def test_output_is_not_a_checkpoint(store: Any, queue: Any) -> None:
    """It neither resets attempts nor makes a job a workflow. Contract: O2."""
    queue.enqueue("job", max_attempts=2)
    queue.claim_one().retry(delay=0)
    job = queue.claim_one()
    save(queue, job, chunk="1")

    assert queue.context.engine.checkpoints([job.id]) == []
    assert store.workflows() == []
    job.retry()
    assert queue.get_job(job.id).state == "dead"


def test_output_is_deleted_with_its_job(queue: Any, clock: ManualClock) -> None:
    """Contract: O2."""
    queue.enqueue("job", keep_done=60)
    job = queue.claim_one()
    save(queue, job, chunk="1")
    job.ack()
    queue.sweep_expired()
    assert read(queue, job, "chunk") == ["1"]

    clock.advance(61)
    queue.sweep_expired()

    assert read(queue, job, "chunk") == [None]


def test_output_renews_a_lease_once_a_third_has_passed(queue: Any, clock: ManualClock) -> None:
    """Contract: O2."""
    queue.enqueue("job")
    job = queue.claim_one(visibility=30)
    clock.advance(10)
    save(queue, job, first="1")
    assert queue.get_job(job.id).claim_expires_at == job.claim_expires_at

    clock.advance(0.000001)
    save(queue, job, second="1")
    clock.advance(30)

    assert queue.claim_one() is None
    assert job.ack()

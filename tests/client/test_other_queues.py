"""Jobs that are given to a queue that did not hand them out."""

from __future__ import annotations

from typing import Any


def test_a_job_settles_nothing_in_another_queue_or_store(open_store: Any, queue: Any, store: Any) -> None:
    queue.enqueue("x")
    other = open_store(url="memory://").queue("mail")
    other.enqueue("x")
    job, same_id = queue.claim_one("worker"), other.claim_one("worker")

    assert not queue.ack(same_id)
    assert not store.queue("other").ack(job)
    assert queue.ack_batch([same_id], "worker") == 0
    assert [lost._queue for lost in queue.heartbeat_batch([same_id, job])] == [same_id._queue]
    assert store.queue("mail").ack(job)

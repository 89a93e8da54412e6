"""Concurrent access from several threads."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import wait
from typing import Any

import pytest

from conformance.suite.fixtures import TIMEOUT, claimed
from rota import JobSpec


class Workers:
    """Four threads that claim and ack until all jobs have finished."""

    def __init__(self, queue: Any, jobs: int) -> None:
        self.started: list[Any] = []
        self.peak: Counter[str] = Counter()
        """Peak concurrency per group."""
        self._queue = queue
        self._jobs = jobs
        self._running: Counter[str] = Counter()
        self._lock = threading.Lock()
        self._failed = threading.Event()

    def run(self, in_thread: Callable[..., Any]) -> None:
        for thread in [in_thread(self._work, f"worker-{n}") for n in range(4)]:
            thread.result(TIMEOUT)

    def _work(self, worker_id: str) -> None:
        # A worker that fails leaves jobs behind, so the others must not wait for them.
        while len(self.started) < self._jobs and not self._failed.is_set():
            try:
                self._claim_and_ack(worker_id)
            except BaseException:
                self._failed.set()
                raise

    def _claim_and_ack(self, worker_id: str) -> None:
        for job in self._queue.claim_batch(worker_id, 3):
            with self._lock:
                self.started.append(job.payload)
                self._running[job.group] += 1
                self.peak[job.group] = max(self.peak[job.group], self._running[job.group])
            with self._lock:
                self._running[job.group] -= 1
            assert job.ack()


@pytest.mark.parametrize(
    ("options", "limit"), [({}, 100), ({"max_running_per_group": 2}, 2), ({"ordered": True}, 1)], ids=str
)
def test_racing_workers_get_each_job_once_and_respect_the_limit(
    store: Any, in_thread: Callable[..., Any], options: Any, limit: int
) -> None:
    """Contract: L10, Q13."""
    queue = store.queue("race", **options)
    queue.enqueue_many(JobSpec(n, group=f"group {n % 5}") for n in range(100))
    workers = Workers(queue, 100)

    workers.run(in_thread)

    assert sorted(workers.started) == list(range(100))
    assert max(workers.peak.values()) <= limit
    if "ordered" in options:
        for group in range(5):
            group_jobs = [n for n in workers.started if n % 5 == group]
            assert group_jobs == sorted(group_jobs)


def test_enqueue_racing_with_a_groups_last_ack_is_not_stranded(store: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: L11."""
    queue = store.queue("race", max_running_per_group=1)
    queue.enqueue(0, group="a")
    for n in range(1, 30):
        job = queue.claim_one()
        assert job.payload == n - 1
        for call in (in_thread(job.ack), in_thread(queue.enqueue, n, group="a")):
            assert call.result(TIMEOUT)


def test_commit_after_a_groups_last_ack_is_not_stranded(store: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: L11."""
    queue = store.queue("race", max_running_per_group=1)
    queue.enqueue("first", group="a")
    job = queue.claim_one()

    with store.transaction() as tx:
        queue.enqueue("second", group="a", tx=tx)
        acked = in_thread(job.ack)
        # Single-writer engines make the ack wait for the transaction.
        wait([acked], timeout=0.05)

    assert acked.result(TIMEOUT)
    assert claimed(queue) == ["second"]

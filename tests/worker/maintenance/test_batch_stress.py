"""Workers race to finish batches while some of them are killed."""

from __future__ import annotations

import random
from collections import Counter

import pytest

import rota
from support.forks import Fork
from support.wait import until

from .batch_stress import ENDS, make_item, run_worker

WORKERS = 3
SIZES = (0, 1, 1, 2, 3, 5, 8, 20)


class Workers:
    """The stress test's worker processes."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._started = 0
        self._processes = [self._start() for _ in range(WORKERS)]

    def _start(self) -> Fork:
        self._started += 1
        return Fork(run_worker, self._url, self._started)

    def kill_one(self, queue: rota.Queue) -> None:
        """Kill a worker that has jobs, unless the others have taken them all, and start another one."""
        victim = self._processes.pop(0)
        name = f"worker-{victim.pid}"
        until(
            lambda: (
                name in {job.worker_id for job in queue.jobs("processing", limit=1_000)} or not queue.stats().pending
            )
        )
        victim.kill()
        self._processes.append(self._start())

    def finish(self) -> None:
        """Wait until no job is left."""
        for process in self._processes:
            process.finish()


@pytest.mark.parametrize(
    ("engine", "batches"),
    [
        ("sqlite", 30),
        *(pytest.param(name, 200, marks=pytest.mark.long) for name in ("sqlite", "postgresql", "valkey")),
    ],
    indirect=["engine"],
)
def test_each_batch_gets_exactly_one_callback(store: rota.Store, url: str, batches: int) -> None:
    """Contract: B2."""
    rng = random.Random(batches)
    queue, then = store.queue("parts"), store.queue("then")
    workers = Workers(url)
    for number in range(batches):
        items = [make_item(rng.choice(ENDS)) for _ in range(rng.choice(SIZES))]
        queue.start_batch(items, rota.JobSpec(number, queue="then"), when="settled")
        if number % 20 == 19:
            workers.kill_one(queue)
            ended = [stats for batch in store.batches() if (stats := batch.stats()).finished_at is not None]
            assert [stats for stats in ended if stats.open] == []
    until(lambda: then.stats().pending >= batches)
    workers.finish()

    assert Counter(job.payload for job in then.jobs(limit=2 * batches)) == dict.fromkeys(range(batches), 1)
    assert (queue.stats().pending, queue.stats().processing) == (0, 0)

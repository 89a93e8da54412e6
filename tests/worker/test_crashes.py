"""Other workers take over the jobs of a killed worker once its leases expire."""

from __future__ import annotations

import itertools
import math
import signal
import time
from collections.abc import Callable
from typing import Any

import psutil
import pytest

import rota
from support.cli import is_alive
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import WorkerProcess, is_empty, sleep_jobs


@pytest.mark.parametrize(
    ("engine", "mode"),
    [("sqlite", "process"), pytest.param("postgresql", "async", marks=pytest.mark.long)],
    indirect=["engine"],
)
def test_killed_worker_stops_its_children_and_its_jobs_are_redelivered(
    store: rota.Store, start: Callable[..., WorkerProcess], mode: str
) -> None:
    queue = store.queue("q", max_attempts=5)
    queue.enqueue_many(sleep_jobs(range(2)))
    program = start(mode, FOREVER, FOREVER, visibility=2)
    until(lambda: len(program.events("start")) >= 2)
    children = psutil.Process(program.process.pid).children(recursive=True)
    assert len(children) >= (2 if mode == "process" else 0)
    program.kill()
    jobs: list[Any] = []
    while len(jobs) < 2:
        collected = queue.claim_batch("next", 99, wait=WAIT_TIMEOUT)
        assert collected
        jobs += collected
    assert all(job.attempts >= 2 for job in jobs)
    until(lambda: not any(is_alive(child.pid) for child in children))


def times_claimed(job: rota.records.JobRecord) -> int:
    """Count a job's claims. Its attempts would miss some, because a release refunds the attempt."""
    return job.attempts + job.releases


def kill_while_it_has_jobs(
    queue: rota.Queue, program: WorkerProcess, enqueue_more: Callable[[int], object]
) -> dict[int, tuple[int, float]]:
    """Kill a worker. Map the ID of each job that it held to its number of claims and the time of the kill."""
    tries = itertools.count(1)

    def stop_with_jobs() -> list[rota.records.JobRecord]:
        program.send(signal.SIGSTOP)
        processing = queue.jobs("processing", limit=100_000)
        claimed = [job for job in processing if f"-{program.process.pid}-" in (job.worker_id or "")]
        if not claimed:
            program.send(signal.SIGCONT)
            # The worker held no job, so give it more jobs and more time on each try.
            tried = next(tries)
            if is_empty(queue):
                enqueue_more(tried)
            time.sleep(tried / 100)
        return claimed

    claimed = until(stop_with_jobs)
    program.kill()
    return {job.id: (times_claimed(job), time.time()) for job in claimed}


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"], indirect=True)
@pytest.mark.parametrize(("jobs", "groups", "visibility"), [(2_500, 200, 10)])
def test_ordered_groups_stay_in_order_while_workers_are_killed(
    store: rota.Store, start: Callable[..., WorkerProcess], jobs: int, groups: int, visibility: int
) -> None:
    queue = store.queue("q", ordered=True, max_attempts=math.inf, keep_done=FOREVER)
    numbers = itertools.count()

    def enqueue(n: int) -> None:
        queue.enqueue_many(sleep_jobs(itertools.islice(numbers, n), groups))

    enqueue(jobs)
    programs = [start("async", 0, FOREVER, visibility) for _ in range(4)]
    killed: dict[int, tuple[int, float]] = {}
    for number, program in enumerate(programs[1:], 1):
        until(lambda number=number: queue.stats().done >= number * jobs // 10)
        killed |= kill_while_it_has_jobs(queue, program, lambda times: enqueue(times * groups))
    until(lambda: is_empty(queue), 2 * visibility + WAIT_TIMEOUT)

    enqueued = next(numbers)
    done = queue.jobs("done", limit=enqueued + 1)
    assert [job.payload["payload"] for job in done] == list(range(enqueued))
    ends = dict[str | None, float]()
    for job in done:
        # The result is the handler's start time.
        assert job.result >= ends.get(job.group, 0)
        ends[job.group] = job.done_at or 0
    # Unless its ack was already in flight, each job of a killed worker was claimed again. That follows a lease expiry,
    # or the release of a prefetched job, which can also be in flight.
    for job in done:
        claims, killed_at = killed.get(job.id, (0, 0.0))
        assert times_claimed(job) > claims or job.result < killed_at

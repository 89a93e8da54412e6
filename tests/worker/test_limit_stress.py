"""Limits hold under races and crashes."""

from __future__ import annotations

import json
import math
import random
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.forks import Fork
from support.wait import WAIT_TIMEOUT, until

from .limit_stress import QUEUES, run_worker

VISIBILITY = 2.0


def assert_within(times: list[float], rate: rota.Rate) -> None:
    """Assert that no time window exceeds the rate, with half an interval of tolerance."""
    gap = rate.per / rate.count
    for first in range(len(times)):
        for last in range(first, min(len(times), first + 2 * rate.count + rate.burst)):
            allowed = rate.burst + (times[last] - times[first]) / gap + 0.5
            assert last - first + 1 <= allowed + 0.001, f"{last - first + 1} starts, {allowed} allowed"


@pytest.mark.parametrize("burst", [pytest.param(1, marks=pytest.mark.long), 5])
def test_racing_threads_saturate_a_rate_without_exceeding_it(
    manual_store: rota.Store, clock: ManualClock, burst: int, seed: str
) -> None:
    """Contract: R2."""
    rng, began = random.Random(seed), clock.now()
    rate = rota.Rate(60, per=60, burst=burst)
    queues = [manual_store.queue("q", rate=rate) for _ in range(4)]
    queues[0].enqueue_many(range(400))
    times: list[float] = []

    def claim(queue: rota.Queue) -> list[float]:
        return [job.claimed_at for job in queue.claim_batch("worker", 3)]

    with ThreadPoolExecutor(4) as threads:
        while clock.now() < began + 180:
            times += [claimed_at for collected in threads.map(claim, queues) for claimed_at in collected]
            next_due_at = queues[0].stats().next_due_at
            assert next_due_at is not None
            clock.set(max(next_due_at, clock.now()) + rng.uniform(0, 0.1))

    assert_within(sorted(times), rate)
    assert max(times.count(at) for at in set(times)) <= burst
    assert len(times) >= 0.98 * 180


def test_racing_threads_respect_group_rates(store: rota.Store, seed: str) -> None:
    """Contract: R2, L10."""
    queues = [
        store.queue(f"{limit}", rate_per_group="20/s burst 2", max_running_per_group=limit, max_attempts=math.inf)
        for limit in (1, 3, None)
    ]
    for queue in queues:
        queue.enqueue_many([rota.JobSpec(1, group=f"{queue.name} {n % 10}") for n in range(1000)])
    end, started_groups = time.monotonic() + 1, set[str | None]()

    def work(number: int) -> list[tuple[str | None, float]]:
        rng, collected = random.Random(f"{seed} {number}"), []
        while time.monotonic() < end + (WAIT_TIMEOUT if len(started_groups) < 30 else 0):
            queue = rng.choice(queues)
            for job in queue.claim_batch("worker", rng.randint(1, 12), visibility=rng.choice([0.01, 60])):
                started_groups.add(job.group)
                collected.append((job.group, job.claimed_at))
                rng.choice([job.ack, job.ack, job.release, lambda job=job: job.retry(delay=0), bool])()
        return collected

    times = defaultdict(list)
    with ThreadPoolExecutor(6) as threads:
        for collected in threads.map(work, range(6)):
            for group, claimed_at in collected:
                times[group].append(claimed_at)

    assert len(times) == 30
    for starts in times.values():
        assert_within(sorted(starts), rota.Rate(20, per=1, burst=2))


class StressTest:
    """Processes that work on the queues of `limit_stress`, and their logs."""

    def __init__(self, url: str, folder: Path, seed: str, longest: float) -> None:
        self.url, self.folder, self.seed, self.longest = url, folder, seed, longest
        self.processes: list[Fork] = []
        self.started = 0

    def start(self) -> None:
        self.started += 1
        log = self.folder / f"{self.started}.log"
        self.processes.append(Fork(run_worker, self.url, f"{self.seed} {self.started}", log, VISIBILITY, self.longest))

    def kill(self) -> None:
        self.processes.pop(0).kill()

    def finish(self) -> None:
        for process in self.processes:
            process.finish()

    def logged(self) -> dict[str, list[tuple[float, float]]]:
        """Return the periods during which each lease was certainly valid, by queue."""
        spans: dict[tuple[Any, ...], tuple[float, float]] = {}
        for log in self.folder.glob("*.log"):
            for line in log.read_text().splitlines():
                if line.endswith("]"):
                    event, queue, job_id, claimed_at, until = json.loads(line)
                    claim = queue, job_id, claimed_at
                    spans[claim] = claimed_at, until if event == "claimed" else min(until, spans[claim][1])
        by_queue = defaultdict(list)
        for (queue, *_), span in spans.items():
            by_queue[queue].append(span)
        return by_queue


@pytest.fixture
def stress_test(url: str, tmp_path: Path, seed: str, request: pytest.FixtureRequest) -> Iterator[StressTest]:
    stress_test = StressTest(url, tmp_path, seed, request.param)
    yield stress_test
    for _ in list(stress_test.processes):
        stress_test.kill()


def max_overlap(spans: list[tuple[float, float]]) -> int:
    """Return the maximum number of overlapping spans."""
    changes = sorted([(begin, 1) for begin, end in spans if end > begin] + [(end, -1) for begin, end in spans])
    running = peak = 0
    for _, change in changes:
        running += change
        peak = max(peak, running)
    return peak


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"], indirect=True)
@pytest.mark.parametrize("stress_test", [0.1], indirect=True)
@pytest.mark.parametrize("seed", ["0"])
def test_killed_workers_neither_exceed_nor_leak_a_concurrency_limit(store: rota.Store, stress_test: StressTest) -> None:
    """Contract: R1, L10."""
    store.set_limit("shared", max_running=7)
    for name in QUEUES:
        store.queue(name, max_running=5, limits=["shared"]).enqueue_many(
            [rota.JobSpec(1, group="ab"[n % 2] if n % 3 else None, max_attempts=1000) for n in range(3000)]
        )
    for _ in range(8):
        stress_test.start()

    for _ in range(2):
        # A killed worker's capacity is freed when its leases expire.
        until(lambda: store.limits()[0].running == 7)
        stress_test.kill()
        stress_test.start()
        time.sleep(VISIBILITY / 4)
    until(lambda: store.limits()[0].running == 7)
    stress_test.finish()

    spans = stress_test.logged()
    assert all(max_overlap(spans[name]) <= 5 for name in QUEUES)
    assert max_overlap([span for name in QUEUES for span in spans[name]]) <= 7


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"], indirect=True)
@pytest.mark.parametrize("stress_test", [0.01], indirect=True)
@pytest.mark.parametrize("seed", ["0"])
@pytest.mark.parametrize(("rate", "seconds"), [("20/s burst 3", 3), ("60/m", 10)], ids=str)
def test_racing_processes_respect_a_shared_rate(
    store: rota.Store, stress_test: StressTest, rate: str, seconds: float
) -> None:
    """Contract: R2, L10."""
    store.set_limit("shared", rate=rate)
    for name in QUEUES:
        store.queue(name, limits=["shared"]).enqueue_many(range(500))
    for _ in range(4):
        stress_test.start()
    until(lambda: any(queue.stats().processing or queue.stats().pending < 500 for queue in map(store.queue, QUEUES)))
    time.sleep(seconds)
    until(lambda: sum(map(len, stress_test.logged().values())) > 5)
    stress_test.finish()

    times = sorted(begin for spans in stress_test.logged().values() for begin, _ in spans)
    assert_within(times, rota.model.rates.parse(rate))

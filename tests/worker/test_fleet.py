"""The pollers of a whole fleet, on simulated time. Contract: X7, X8."""

import heapq
import itertools
import random
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from statistics import quantiles
from typing import Any

import pytest

from rota.model.rows import NextDue
from rota.utils.notifier import Notifier, queue_address
from rota.worker import policy, poller

WARM_UP, SECONDS = 6, 10


class Fleet:
    """Workers with one slot each, and the engine that they share. A message takes about a millisecond."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, workers: int, job_seconds: float, is_refused: bool) -> None:
        self.now, self.notifier = 0.0, Notifier()
        self.calls: Counter[str] = Counter()
        self.waits: list[float] = []
        self._rng, self._job_seconds, self._is_refused = random.Random(1), job_seconds, is_refused
        self._jobs: deque[float] = deque()
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = itertools.count()
        self._busy: set[poller.Poller] = set()
        self._timers: dict[poller.Poller, float] = {}
        monkeypatch.setattr(poller, "monotonic", lambda: self.now)
        monkeypatch.setattr(poller, "random", self._rng, raising=False)
        for _ in range(workers):
            self._after(self._rng.random(), partial(self._start_worker, workers))

    def run(self, jobs_per_second: float) -> Fleet:
        """Enqueue at random times. Keep the figures of `SECONDS` seconds after the warm-up."""
        at = 1.0
        while jobs_per_second and (at := at + self._rng.expovariate(jobs_per_second)) < WARM_UP + SECONDS:
            self._after(at, self.enqueue)
        self._after(WARM_UP, lambda: (self.calls.clear(), self.waits.clear()))
        while self._events[0][0] < WARM_UP + SECONDS:
            self.now, _, action = heapq.heappop(self._events)
            action()
        return self

    def enqueue(self) -> None:
        self._jobs.append(self.now)
        self.notifier.wake(queue_address("q"))

    def poll(self, queues: Sequence[str], skip_known_empty: bool) -> dict[str, NextDue]:
        self.calls["extra poll" if skip_known_empty else "periodic poll"] += 1
        return {"q": NextDue(0, 0)} if self._jobs else {}

    @property
    def wasted_per_second(self) -> float:
        return (self.calls["extra poll"] + self.calls["empty claim"]) / SECONDS

    def _after(self, seconds: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._numbers), action))

    def _start_worker(self, workers: int) -> None:
        worker = poller.Poller(self, ["q"], {"q": workers})
        worker.subscribe(lambda: self._after(self._rng.uniform(0.0005, 0.0015), partial(self._fetch, worker)))
        self._fetch(worker)

    def _fetch(self, worker: poller.Poller) -> None:
        """Do what the fetcher does whenever it wakes up."""
        if worker.ready_queues() and worker not in self._busy:
            has_job = bool(self._jobs) and not self._is_refused
            self.calls["claim" if has_job else "empty claim"] += 1
            worker.record_claim("q", int(has_job), is_drained=not has_job)
            if has_job:
                self.waits.append(self.now - self._jobs.popleft())
                self._busy.add(worker)
                self._after(self._job_seconds, lambda: (self._busy.remove(worker), self._fetch(worker)))
        at = max(worker.next_deadline(after=self.now if worker in self._busy else -1), self.now + 0.001)
        if not self.now < self._timers.get(worker, 0) <= at:
            self._timers[worker] = at
            self._after(at - self.now, lambda: self._timers[worker] == at and self._fetch(worker))


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> Any:
    return partial(Fleet, monkeypatch, job_seconds=0.5, is_refused=False)


def test_a_small_fleet_starts_jobs_at_once(fleet: Any) -> None:
    waits = fleet(workers=8).run(jobs_per_second=6).waits

    assert quantiles(waits, n=10)[8] < 0.002


@pytest.mark.parametrize("workers", [8, 50, pytest.param(1000, marks=pytest.mark.long)])
def test_a_fleet_of_any_size_keeps_to_its_budget(fleet: Any, workers: int) -> None:
    result = fleet(workers=workers, job_seconds=0.1).run(jobs_per_second=20)

    assert len(result.waits) > 15 * SECONDS
    assert result.wasted_per_second <= 1.15 * policy.WASTED_CALLS_PER_SECOND + 20
    assert quantiles(result.waits, n=10)[8] < 0.02


def test_an_idle_fleet_only_polls_twice_a_second(fleet: Any) -> None:
    calls = fleet(workers=50).run(jobs_per_second=0).calls

    assert calls.keys() == {"periodic poll"}
    assert calls.total() <= 50 * 2 * SECONDS


def test_a_job_below_the_priority_floor_is_not_claimed_in_a_loop(fleet: Any) -> None:
    refusing = fleet(workers=1, is_refused=True)
    refusing.enqueue()

    assert refusing.run(jobs_per_second=0).wasted_per_second <= 5

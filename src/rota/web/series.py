"""Time ranges, and metrics arranged as gap-free time series."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from rota.records import MetricPoint


class TimeRange(NamedTuple):
    """An option of the range selector. `step` is the length of one interval in seconds."""

    label: str
    seconds: int
    step: int

    @property
    def minutes(self) -> int:
        """The length of the range, for `store.metrics`."""
        return self.seconds // 60


LAST_HOUR = TimeRange("1 hour", 3_600, step=60)
TIME_RANGES = {
    "1h": LAST_HOUR,
    "1d": TimeRange("24 hours", 86_400, step=3_600),
    "7d": TimeRange("7 days", 604_800, step=3_600),
}


class Series:
    """Metric points combined by interval. Every list is ordered oldest first, and ends with the current interval."""

    def __init__(self, points: Iterable[MetricPoint], time_range: TimeRange, now: float) -> None:
        self.step = time_range.step
        length = time_range.seconds // self.step
        start = (now // self.step - length + 1) * self.step
        self.times = [start + index * self.step for index in range(length)]
        self.done = [0] * length
        self.retried = [0] * length
        self.dead = [0] * length
        self.ready: list[int | None] = [None] * length
        self.p95: list[float | None] = [None] * length
        self._by_queue = defaultdict[str, list[MetricPoint]](list)
        for point in points:
            index = int((point.at - start) // self.step)
            if 0 <= index < length:
                self._by_queue[point.queue].append(point)
                self.done[index] += point.done
                self.retried[index] += point.retried
                self.dead[index] += point.failed
                # These two are only meaningful in the series of a single queue or task.
                self.ready[index] = point.ready
                self.p95[index] = point.p95

    @property
    def outcomes(self) -> dict[str, list[int]]:
        """The layers of a throughput chart, from the bottom up."""
        return {"dead": self.dead, "retried": self.retried, "done": self.done}

    @property
    def failure_rate(self) -> float | None:
        """The fraction of attempts that failed. Queues whose outcomes are unknown are left out."""
        known = [point for points in self._by_queue.values() if knows_outcomes(*points) for point in points]
        if attempts := sum(point.attempts for point in known):
            return sum(point.failed + point.retried for point in known) / attempts
        return None if any(self.done) else 0


def knows_outcomes(*points: MetricPoint) -> bool:
    """Return whether done jobs are known to have succeeded. Celery's workers report neither outcomes nor durations."""
    return any(point.seconds for point in points) or not any(point.done for point in points)

"""Time intervals and duration histograms for job metrics.

Histograms use fixed logarithmic buckets, so those of different workers and intervals can simply be added.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator

from rota.model.rows import Histogram, MetricRow, Resolution
from rota.utils.units import DAY, HOUR, MINUTE

INTERVALS: dict[Resolution, int] = {"minute": MINUTE, "hour": HOUR, "day": DAY}
RETENTION: dict[Resolution, int] = {"minute": 2 * HOUR, "hour": 7 * DAY, "day": 7 * DAY}

BUCKET_BOUNDS = tuple(round(100 * 10 ** (index / 8)) for index in range(73))
"""Inclusive upper bounds in microseconds: eight buckets per decade, from 0.1 ms to about 28 hours."""


def interval_start(instant: int, resolution: Resolution) -> int:
    """Round an instant down to the start of its minute, hour or day."""
    return instant - instant % INTERVALS[resolution]


def cover(since: int, now: int) -> Iterator[tuple[Resolution, int, int]]:
    """Cover the time from a whole minute until now with the fewest intervals, as `(resolution, start, end)` runs."""
    end = now + DAY
    for resolution, length in reversed(INTERVALS.items()):
        start = interval_start(since + length - 1, resolution)
        if start < end and start <= now:
            yield resolution, start, end
            end = start


def bucket_of(duration: int) -> int:
    """Return the histogram bucket for a duration in microseconds. The last bucket takes any overflow."""
    return min(bisect_left(BUCKET_BOUNDS, duration), len(BUCKET_BOUNDS) - 1)


def merge_histograms(*histograms: Histogram) -> dict[int, int]:
    merged: dict[int, int] = {}
    for histogram in histograms:
        for bucket, count in histogram.items():
            merged[bucket] = merged.get(bucket, 0) + count
    return merged


def quantile(histogram: Histogram, fraction: float) -> int | None:
    """Estimate a quantile in microseconds, or return `None` for an empty histogram.

    Interpolates linearly within the bucket, like Prometheus's `histogram_quantile`.
    """
    if not histogram:
        return None
    rank = fraction * sum(histogram.values())
    for bucket, count in sorted(histogram.items()):
        if count and rank <= count:
            lower = BUCKET_BOUNDS[bucket - 1] if bucket else 0
            return round(lower + (BUCKET_BOUNDS[bucket] - lower) * rank / count)
        rank -= count
    return None


def sum_by_queue(rows: Iterable[MetricRow]) -> list[MetricRow]:
    """Combine task rows and ready samples into one sorted row per interval and queue, without histograms."""
    groups: dict[tuple[int, str], list[MetricRow]] = {}
    for row in rows:
        groups.setdefault((row.at, row.queue), []).append(row)
    return [_sum(groups[at, queue], at, None, {}) for at, queue in sorted(groups)]


def totals(rows: Iterable[MetricRow], at: int, *, by_task: bool) -> list[MetricRow]:
    """Sum task rows over time, giving one sorted row per queue or task."""
    groups: dict[tuple[str, str], list[MetricRow]] = {}
    for row in rows:
        groups.setdefault((row.queue, row.name if by_task and row.name else ""), []).append(row)
    return [
        _sum(group, at, name or None, merge_histograms(*(row.histogram for row in group)))
        for (_, name), group in sorted(groups.items())
    ]


def _sum(rows: list[MetricRow], at: int, name: str | None, histogram: Histogram) -> MetricRow:
    return MetricRow(
        at=at,
        queue=rows[0].queue,
        name=name,
        done=sum(row.done for row in rows),
        failed=sum(row.failed for row in rows),
        retried=sum(row.retried for row in rows),
        duration=sum(row.duration for row in rows),
        histogram=histogram,
        ready=max((row.ready for row in rows if row.ready is not None), default=None),
    )

"""The worker's pure decisions."""

from __future__ import annotations

import pytest

from rota.model.rows import Claim
from rota.tasks.options import TaskOptions
from rota.worker import decisions, policy

CLAIM = Claim(**dict.fromkeys(Claim._fields, 0))


def test_long_errors_keep_their_start_and_end() -> None:
    text = decisions.decide_error(ValueError("x" * 500_000 + "END"), CLAIM, TaskOptions()).error or ""
    assert len(text.encode()) < 65_536
    assert text.startswith("ValueError")
    assert text.endswith("END")


@pytest.mark.parametrize(("releases", "ceiling"), [(0, 1), (1, 2), (5, 32), (6, 60), (10_000, 60)])
def test_deferral_doubles_up_to_a_minute(releases: int, ceiling: float) -> None:
    assert ceiling / 2 <= decisions.defer(CLAIM._replace(releases=releases)).delay <= ceiling


def test_outage_backoff_doubles_up_to_a_second() -> None:
    assert [policy.outage_backoff(failures, random=0) for failures in (1, 2, 5, 6, 10_000)] == [0.05, 0.1, 0.8, 1, 1]
    assert policy.outage_backoff(50, random=1) == 0.75


@pytest.mark.parametrize(("duration", "wanted"), [(0.2, 0), (0.01, 50), (0.00001, policy.MAX_PREFETCH_PER_CLAIM)])
def test_prefetch_covers_fifty_milliseconds_of_work(duration: float, wanted: int) -> None:
    prefetch = policy.Prefetch(concurrency=10)
    for _ in range(20):
        prefetch.record_durations([duration] * 100)
    assert prefetch.wanted(buffered=0) == wanted


def test_prefetch_starts_slowly_and_refills_at_half() -> None:
    prefetch = policy.Prefetch(concurrency=10)
    assert prefetch.wanted(buffered=0) == 0
    prefetch.record_durations([0.00001] * 10)
    assert [prefetch.wanted(buffered) for buffered in (0, 5, 6)] == [10, 5, 0]

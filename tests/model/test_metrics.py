"""Duration histograms."""

from __future__ import annotations

import random
import statistics
from collections import Counter

import pytest

from rota.model.metrics import BUCKET_BOUNDS, bucket_of, merge_histograms, quantile


@pytest.mark.parametrize("median", [1_000, 250_000, 60_000_000])
@pytest.mark.parametrize("percentile", [50, 95])
def test_merged_histograms_estimate_percentiles(median: int, percentile: int) -> None:
    rng = random.Random(1)
    durations = [round(median * rng.lognormvariate(0, 1)) for _ in range(5_000)]
    merged = merge_histograms(Counter(map(bucket_of, durations[:100])), Counter(map(bucket_of, durations[100:])))

    exact = statistics.quantiles(durations, n=100)[percentile - 1]
    assert quantile(merged, percentile / 100) == pytest.approx(exact, rel=0.05)


def test_extreme_durations_land_in_the_outer_buckets() -> None:
    assert (bucket_of(0), bucket_of(10**18)) == (0, len(BUCKET_BOUNDS) - 1)


def test_empty_histogram_has_no_percentiles() -> None:
    assert quantile({}, 0.5) is None

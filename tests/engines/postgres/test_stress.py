"""Concurrent stress tests: no job is lost, stranded, duplicated, reordered or run over its group's limit."""

from __future__ import annotations

import pytest

from .stress import StressTest

ALL_OUTCOMES = ("ack", "ack", "ack", "retry", "release", "fail")
STRESS_TESTS = {
    "one per group": StressTest({"max_running_per_group": 1}),
    "three per group, transactions": StressTest({"max_running_per_group": 3}, groups=5, transactions=0.3),
    "no limit, transactions": StressTest({}, transactions=0.3),
    "three per group, expired leases": StressTest(
        {"max_running_per_group": 3}, groups=5, outcomes=ALL_OUTCOMES, abandon_rate=0.05, visibility=1
    ),
    "ordered": StressTest({"ordered": True}, outcomes=ALL_OUTCOMES, transactions=0.2),
    "ordered, exchanges": StressTest({"ordered": True}, groups=4, outcomes=ALL_OUTCOMES, exchanges=0.9),
    "ordered, exchanges, killed connections": StressTest(
        {"ordered": True}, groups=4, visibility=1, exchanges=0.9, kills=True
    ),
    "transport": StressTest({"transport": True}, outcomes=("ack", "ack", "retry"), transactions=0.2),
    "three per group, killed connections": StressTest({"max_running_per_group": 3}, visibility=1, kills=True),
}


@pytest.mark.parametrize(
    ("name", "seconds"), [("ordered", 0.5), *(pytest.param(name, 2.5, marks=pytest.mark.long) for name in STRESS_TESTS)]
)
def test_stress(postgres_url: str, name: str, seconds: float) -> None:
    """Contract: L3, L5, L10, L11, Q13."""
    assert STRESS_TESTS[name].run(postgres_url, seconds) == []

"""The per-engine results table printed at the end of a run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import pytest

# Tests of "both" open no store, or open sync and async ones themselves.
FORMS = ("sync", "async", "both")
_PROPERTY = "rota conformance"

Count = Counter[tuple[str, str, str]]


def mark(item: pytest.Item) -> None:
    """Tag a conformance test with its engine and API style. The tag survives pytest-xdist."""
    if isinstance(item, pytest.Function) and item.function.__module__.startswith("conformance.suite."):
        engine = item.module.__name__.rpartition("test_")[2]
        item.user_properties.append((_PROPERTY, (engine, form_of(item))))


def form_of(item: pytest.Item) -> str:
    """Return the API that a conformance test uses."""
    return item.callspec.params.get("open_store", "both") if hasattr(item, "callspec") else "both"


def is_marked(item: pytest.Item) -> bool:
    """Return whether the test belongs to the suite."""
    return any(name == _PROPERTY for name, _ in item.user_properties)


def count(reports: Iterable[pytest.TestReport]) -> Count:
    """Count tests by engine, form and outcome. A test whose fixtures fail has failed."""
    outcomes: dict[str, tuple[str, str, str]] = {}
    for report in reports:
        for name, value in getattr(report, "user_properties", ()):
            if name == _PROPERTY and (report.failed or report.nodeid not in outcomes):
                engine, form = value  # type: ignore[misc]
                outcomes[report.nodeid] = (str(engine), str(form), "failed" if report.failed else "passed")
    return Counter(outcomes.values())


def table(counts: Count) -> list[str]:
    """Return a line for each engine."""
    lines = [f"{'passed':<12}" + "".join(f"{form:>7}" for form in FORMS) + f"{'failed':>9}"]
    for engine in sorted({engine for engine, _, _ in counts}):
        passed = [counts[engine, form, "passed"] for form in FORMS]
        failed = [counts[engine, form, "failed"] for form in FORMS]
        lines.append(f"{engine:<12}" + "".join(f"{number:>7}" for number in passed) + f"{sum(failed):>9}")
    return lines

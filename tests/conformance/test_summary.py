"""Every engine runs the same tests of the conformance suite, and the end of a run shows it."""

from __future__ import annotations

import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from conformance import suite
from conformance.summary import count

HERE = Path(__file__).parent
ENGINES = ["memory", "postgresql", "sqlite", "valkey"]


def run(*arguments: str, folder: Path = HERE.parent.parent) -> subprocess.CompletedProcess[str]:
    """Run pytest in a subprocess."""
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
    return subprocess.run(command, capture_output=True, text=True, cwd=folder, timeout=300)


def collect(*options: str) -> defaultdict[str, set[str]]:
    """Return the IDs of each engine's tests."""
    collected = defaultdict(set)
    for line in run("--collect-only", *options, str(HERE)).stdout.splitlines():
        file, _, test = line.partition("::")
        # pytest escapes an identifier once more for each module that has the test.
        collected[file.rpartition("test_")[2].removesuffix(".py")].add(test.replace("\\", ""))
    return collected


def names(tests: set[str]) -> set[str]:
    return {test.partition("[")[0] for test in tests}


def clauses(tests: set[str]) -> set[str]:
    return {clause for name in names(tests) for clause in suite.clauses_of(getattr(suite, name))}


@pytest.mark.long
def test_every_engine_runs_all_tests_and_the_quick_ones_cover_every_clause() -> None:
    quick, long = collect(), collect("--long")
    everything = quick["memory"] | long["memory"]

    assert names(everything) == {name for name in suite.__all__ if name.startswith("test_")}
    assert {test.replace("[sync", "[async") for test in everything} <= everything
    for engine in ENGINES:
        assert quick[engine] | long[engine] == everything
        assert clauses(quick[engine]) == clauses(everything)
    assert names(long["cluster"]) == names(long["redis"]) == names(everything)


@pytest.mark.long
def test_run_ends_with_a_summary_table() -> None:
    """Including under pytest-xdist."""
    files = [f"{HERE}/test_{engine}.py" for engine in ENGINES]
    lines = [
        line.split()
        for line in run("-n", "2", "-k", "test_groups_are_served_round_robin and not limit", *files).stdout.splitlines()
    ]

    head = lines.index(["passed", "sync", "async", "both", "failed"])
    assert lines[head + 1] == ["memory", "1", "1", "0", "0"]
    assert lines[head + 2 : head + 5] == [[engine, "1", "0", "0", "0"] for engine in ENGINES[1:]]


def report(name: str, engine: str, outcome: str, when: str = "call") -> pytest.TestReport:
    properties = [("rota conformance", (engine, "sync"))]
    return pytest.TestReport(f"{engine}::{name}", ("", 0, ""), {}, outcome, None, when, user_properties=properties)  # type: ignore[arg-type]


def test_a_failed_teardown_fails_its_test() -> None:
    counts = count(
        [report("a", "one", "passed"), report("a", "two", "passed"), report("a", "two", "failed", "teardown")]
    )

    assert counts == {("one", "sync", "passed"): 1, ("two", "sync", "failed"): 1}


@pytest.mark.long
def test_skip_counts_as_a_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # This run is outside the project, so pytest warns that our marks are unknown. CI's `-W error` must not reach it.
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    (tmp_path / "test_skipping.py").write_text(
        "import pytest\nfrom conformance.suite import test_groups_are_served_round_robin\n"
        "@pytest.fixture(params=['skip', 'xfail'])\n"
        "def queue(request):\n    getattr(pytest, request.param)('not today')\n"
    )

    done = run("-q", "-p", "conftest", "-p", "conformance.conftest", str(tmp_path), folder=HERE.parent)

    assert done.returncode == 1
    assert "2 errors in" in done.stdout.splitlines()[-1]

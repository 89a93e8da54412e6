"""Every engine runs the same tests of the conformance suite, and the end of a run shows it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from conformance import suite
from conformance.summary import count, table

HERE = Path(__file__).parent
ENGINES = ["memory", "postgresql", "sqlite", "valkey"]


def run(*arguments: str, folder: Path = HERE.parent.parent) -> subprocess.CompletedProcess[str]:
    """Run pytest in a subprocess."""
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
    return subprocess.run(command, capture_output=True, text=True, cwd=folder, timeout=300)


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "engines"),
    [((), ENGINES), (("--long",), ["cluster", "redis"])],
    ids=["always", "long"],
)
def test_every_engine_runs_all_tests_with_both_apis(options: tuple[str, ...], engines: list[str]) -> None:
    collected: dict[str, list[str]] = {engine: [] for engine in engines}
    for line in run("--collect-only", *options, str(HERE)).stdout.splitlines():
        file, _, test = line.partition("::")
        engine = file.rpartition("test_")[2].removesuffix(".py")
        if engine in collected:
            # pytest escapes an identifier once more for each module that has the test.
            collected[engine].append(test.replace("\\", ""))

    first, *others = collected.values()
    assert others == [first] * (len(engines) - 1)
    assert {test.partition("[")[0] for test in first} == {name for name in suite.__all__ if name.startswith("test_")}
    sync = sorted(test.replace("sync", "", 1) for test in first if "[sync" in test)
    assert sync == sorted(test.replace("async", "", 1) for test in first if "[async" in test)


@pytest.mark.long
def test_run_ends_with_a_summary_table() -> None:
    """Including under pytest-xdist."""
    files = [f"{HERE}/test_{engine}.py" for engine in ENGINES]
    lines = [
        line.split()
        for line in run("-n", "2", "-k", "test_groups_are_served_round_robin and not limit", *files).stdout.splitlines()
    ]

    head = lines.index(["passed", "sync", "async", "both", "failed"])
    assert lines[head + 1 : head + 5] == [[engine, "1", "1", "0", "0"] for engine in ENGINES]
    assert lines[head + 5] == ["equal", "numbers"]


def report(name: str, engine: str, outcome: str, when: str = "call") -> pytest.TestReport:
    properties = [("rota conformance", (engine, "sync"))]
    return pytest.TestReport(f"{engine}::{name}", ("", 0, ""), {}, outcome, None, when, user_properties=properties)  # type: ignore[arg-type]


def test_different_numbers_are_reported() -> None:
    same = [report("a", "one", "passed"), report("a", "two", "passed")]
    assert table(count(same))[-1] == "equal numbers"
    assert table(count([*same, report("b", "one", "passed")]))[-1] == "NOT the same numbers"

    counts = count([*same, report("a", "two", "failed", "teardown")])
    assert counts == {("one", "sync", "passed"): 1, ("two", "sync", "failed"): 1}
    assert table(counts)[-1] == "NOT the same numbers"


@pytest.mark.long
def test_skip_counts_as_a_failure(tmp_path: Path) -> None:
    (tmp_path / "test_skipping.py").write_text(
        "import pytest\nfrom conformance.suite import test_groups_are_served_round_robin\n"
        "@pytest.fixture(params=['skip', 'xfail'])\n"
        "def queue(request):\n    getattr(pytest, request.param)('not today')\n"
    )

    done = run("-q", "-p", "conftest", "-p", "conformance.conftest", str(tmp_path), folder=HERE.parent)

    assert done.returncode == 1
    assert done.stdout.splitlines()[-1].startswith("2 errors in")

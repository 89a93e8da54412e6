"""The conformance suite covers the whole contract."""

from __future__ import annotations

from conformance import suite

# Without P5 and P6, which are about tasks (see tests/tasks), R5, which is about cost, and section M, which is about two
# stores (see the transfer tests).
CLAUSES = {"C": 11, "L": 13, "Q": 20, "T": 7, "R": 4, "D": 4, "P": 4, "X": 8, "S": 6, "B": 3, "W": 6}
ALL = {f"{section}{number}" for section, last in CLAUSES.items() for number in range(1, last + 1)} | {"E"}
# The other workflow clauses are implemented above the engines (see tests/tasks/workflows).
ALL |= {"F1", "F2", "F5", "F6", "F7", "F8", "F11", "F12", "F13", "F14", "F15", "F16", "F17"}
ALL |= {"R6", "R7", "O2"}
TESTS = {name: getattr(suite, name) for name in suite.__all__ if name.startswith("test_")}


def test_each_clause_is_named_by_a_test() -> None:
    named = {clause for test in TESTS.values() for clause in suite.clauses_of(test)}
    assert (sorted(ALL - named), sorted(named - ALL)) == ([], [])


def test_each_test_names_its_clauses() -> None:
    assert [name for name, test in TESTS.items() if not suite.clauses_of(test)] == []

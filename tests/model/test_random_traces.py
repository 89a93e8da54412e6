"""A few random traces on every engine. `python -m model.run` runs thousands."""

from __future__ import annotations

import pytest

from model.adapter import Clock
from model.faults import FAULTS
from model.neighbour import neighbour
from model.queries import Model
from model.run import explain_difference, find_difference
from rota.engines.protocol import Engine

# The first seed that exposes each of the rarest faults. It only saves the search, which follows if the traces change.
FIRST_SEEDS = {
    "ChildrenAreNotPurged": 168,
    "DeadChildrenAreNotCancelled": 432,
    "ExpiredLeaseCanBeExtended": 187,
    "LastRetryIsAnOrdinaryOne": 114,
    "LowerIdOvertakesAWorkflow": 356,
    "OutputAllowsAReplacement": 144,
    "PauseLastsAsLongAsTheDelay": 119,
    "RedrivenWorkflowKeepsItsGroup": 446,
    "SleepIgnoresItsSignal": 110,
}


@pytest.mark.parametrize(
    ("transport", "seeds"),
    [
        pytest.param(False, range(4), id="queue-few"),
        pytest.param(True, range(4), id="transport-few"),
        pytest.param(False, range(4, 70), id="queue-many", marks=pytest.mark.long),
        pytest.param(True, range(4, 30), id="transport-many", marks=pytest.mark.long),
    ],
)
def test_engine_matches_the_model(engine: Engine, clock: Clock, transport: bool, seeds: range) -> None:
    """Sections L, Q and T of the contract."""
    with neighbour(engine, clock, transport=transport):
        for seed in seeds:
            trace = find_difference(engine, clock, seed, transport=transport)
            assert trace is None, f"seed {seed}:\n{explain_difference(engine, clock, trace)}"


@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 18), marks=pytest.mark.long)], ids=["few", "many"])
@pytest.mark.parametrize("transport", [False, True], ids=["queue", "transport"])
def test_transactions_match_the_model(engine: Engine, clock: Clock, transport: bool, seeds: range) -> None:
    """X1, X3"""
    with neighbour(engine, clock, transport=transport):
        for seed in seeds:
            trace = find_difference(engine, clock, seed, transport=transport, transactions=True)
            assert trace is None, f"seed {seed}:\n{explain_difference(engine, clock, trace)}"


@pytest.mark.long
@pytest.mark.parametrize("engine", ["memory"], indirect=True)
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: f"{fault.__doc__}-{fault.__name__}")
def test_traces_detect_a_faulty_model(engine: Engine, clock: Clock, fault: type[Model]) -> None:
    """The model breaks one rule here, so the engine must disagree with it."""
    section = str(fault.__doc__)[0]
    kind = {"transport": section == "T", "transactions": section == "X"}
    seeds = sorted(range(1500), key=lambda seed: seed != FIRST_SEEDS.get(fault.__name__))
    assert any(find_difference(engine, clock, seed, **kind, model=fault) for seed in seeds)


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_difference_is_printed_as_a_short_program(engine: Engine, clock: Clock) -> None:
    class NoAttemptsAreCounted(Model):
        def is_exhausted(self, job: object) -> bool:
            return False

    traces = (find_difference(engine, clock, seed, model=NoAttemptsAreCounted) for seed in range(300))
    trace = next(trace for trace in traces if trace is not None)

    program = explain_difference(engine, clock, trace, NoAttemptsAreCounted)

    # Enqueue a job with one or two attempts, use them, and observe the result.
    calls = [line for line in program.splitlines() if line.startswith("checker.")]
    assert len(calls) <= 6 < len(trace.steps)
    assert "max_attempts" in program

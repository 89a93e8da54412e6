"""A few random traces on every engine. ``python -m model.run`` runs thousands."""

from __future__ import annotations

import pytest

from model.faults import FAULTS
from model.inspecting import Model
from model.run import explain_difference, find_difference
from model.side import Clock
from rota.engines.protocol import Engine


@pytest.mark.parametrize(
    "seeds", [range(25), pytest.param(range(25, 150), marks=pytest.mark.long)], ids=["few", "many"]
)
@pytest.mark.parametrize("transport", [False, True], ids=["queue", "transport"])
def test_engine_does_what_the_model_does(judged: Engine, clock: Clock, transport: bool, seeds: range) -> None:
    """Sections L, Q and T of the contract."""
    for seed in seeds:
        author = find_difference(judged, clock, seed, transport=transport)
        assert author is None, f"seed {seed}:\n{explain_difference(judged, clock, author)}"


@pytest.mark.parametrize("seeds", [range(5), pytest.param(range(5, 60), marks=pytest.mark.long)], ids=["few", "many"])
@pytest.mark.parametrize("transport", [False, True], ids=["queue", "transport"])
def test_transactions_do_what_the_model_does(judged: Engine, clock: Clock, transport: bool, seeds: range) -> None:
    """X1, X3"""
    for seed in seeds:
        author = find_difference(judged, clock, seed, transport=transport, transactions=True)
        assert author is None, f"seed {seed}:\n{explain_difference(judged, clock, author)}"


@pytest.mark.long
@pytest.mark.parametrize("judged", ["memory"], indirect=True)
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: f"{fault.__doc__}-{fault.__name__}")
def test_traces_find_a_broken_rule(judged: Engine, clock: Clock, fault: type[Model]) -> None:
    """The model breaks one rule here, so the engine must disagree with it."""
    section = str(fault.__doc__)[0]
    kind = {"transport": section == "T", "transactions": section == "X"}
    assert any(find_difference(judged, clock, seed, **kind, model=fault) for seed in range(300))


def test_difference_is_printed_as_a_short_program(judged: Engine, clock: Clock) -> None:
    class NoAttemptsAreCounted(Model):
        def is_exhausted(self, job: object) -> bool:
            return False

    authors = (find_difference(judged, clock, seed, model=NoAttemptsAreCounted) for seed in range(300))
    author = next(author for author in authors if author is not None)

    program = explain_difference(judged, clock, author, NoAttemptsAreCounted)

    # Enqueue a job with one or two attempts, use them, and look at what comes next.
    calls = [line for line in program.splitlines() if line.startswith("judge.")]
    assert len(calls) <= 6 < len(author.steps)
    assert "max_attempts" in program

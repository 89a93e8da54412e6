"""Runs the same calls on an engine and on the model, and compares what they return.

A trace calls jobs by numbers of its own, because each side draws its own ids:

    judge = Judge(engine, clock, {"ordered": True})
    judge.enqueue(1, group="ada")
    judge.at(5)
    judge.claim("worker", n=2)
    judge.settle({"outcome": "retry", "job": 1, "delay": 3})
    judge.look()

Random traces are made of these calls, and a failing one is printed as them, so it can be pasted into a test.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from model.inspecting import Model
from model.side import Clock, Difference, Side
from model.transaction import ModelTransaction
from rota.core.explain import explain
from rota.engines.protocol import Engine
from rota.errors import DuplicateJob, LeaseLost, RotaError

_numbers = itertools.count(1)


@dataclass(frozen=True)
class Step:
    """One call of a trace."""

    call: str
    arguments: tuple[Any, ...] = ()
    options: dict[str, Any] = field(default_factory=dict)

    def __str__(self) -> str:
        options = [f"{name}={value!r}" for name, value in self.options.items()]
        return f"{self.call}({', '.join([*map(repr, self.arguments), *options])})"


class Judge:
    """An engine and the model side by side."""

    def __init__(self, engine: Engine, clock: Clock, options: dict[str, Any], model: type[Model] = Model) -> None:
        clock.begin()
        name = f"model {next(_numbers)}"
        self.clock = clock
        self.engine = engine
        self.model = model(options, clock)
        self.expected = Side(clock, self.model)
        self.actual = Side(clock, engine.queue(name, options), engine.queue(name, {}))

    def __getattr__(self, call: str) -> Callable[..., Any]:
        return lambda *arguments, **options: self.play(Step(call, arguments, options))

    def play(self, step: Step) -> Any:
        """Make a call on both sides. Raises ``Difference`` unless both return the same."""
        if step.call == "at":
            self.clock.time = self.clock.start + step.arguments[0]
            return None
        if step.call in ("transaction", "savepoint"):
            return getattr(self, f"play_{step.call}")(*step.arguments, **step.options)
        self.avoid_forgotten_groups(step)
        expected = outcome(self.expected, step)
        actual = outcome(self.actual, step)
        if expected != actual:
            raise Difference(f"{step}: the model and the engine return\n{changes(expected, actual)}")
        # Engines find lapsed jobs without attempts left when they claim, so only then is the line exact.
        if step.call == "look" and not self.model.lapsed_for_good():
            self.compare_line()
            self.compare_next_due()
        return expected

    def play_transaction(self, *steps: Step, undone: bool = False) -> None:
        """Play steps that are committed or rolled back together (X1)."""
        if self.model.options.transport:
            self.play(Step("sweep"))  # as in ``avoid_forgotten_groups``
        sides = self.expected, self.actual
        self.expected.transaction, self.actual.transaction = ModelTransaction(self.model), self.engine.begin()
        try:
            for step in steps:
                self.play(step)
            if not undone:
                for side in sides:
                    side.transaction.commit(lambda: None)
        except RotaError as error:
            raise Difference(f"a transaction raised {error!r}") from error
        finally:
            for side in sides:
                side.transaction.rollback()
                side.transaction = None

    def play_savepoint(self, *steps: Step, undone: bool = False) -> None:
        """Play steps of a transaction that can be undone alone."""
        transactions = self.expected.transaction, self.actual.transaction
        name = f"savepoint_{next(_numbers)}"
        for transaction in transactions:
            transaction.savepoint(name)
        for step in steps:
            self.play(step)
        for transaction in transactions:
            (transaction.rollback_to if undone else transaction.release)(name)

    def avoid_forgotten_groups(self, step: Step) -> None:
        """Let time pass before calls whose result depends on when an engine forgets a group (L8).

        An engine may forget the last claims of a group as soon as all of its jobs are expired or delayed, or when a
        later claim finds that it has no jobs. This shows only if a transport's group gets a message then, or if an old
        job comes back to the line in the microsecond of the last claim.
        """
        old_jobs_return = step.call in ("redrive", "run_now")
        groups = []
        if step.call in ("enqueue", "enqueue_many"):
            jobs = [values for values in (step.options, *step.arguments) if isinstance(values, dict)]
            groups = [values.get("group") for values in jobs]
            old_jobs_return = any(values.get("on_conflict") == "replace" for values in jobs)
        elif step.call == "redrive":
            dead = [self.model.table.get(self.expected.found(number)) for number in step.arguments]
            groups = [job.group for job in dead if job is not None]
        if old_jobs_return or any(self.model.is_idle(group) for group in groups):
            self.clock.time += 1
        if self.expected.transaction is None and any(self.model.is_idle(group) for group in groups):
            self.play(Step("sweep"))

    def compare_line(self) -> None:
        """Check which jobs the engine would hand out now, and whether it can explain it (Q14)."""
        expected, actual = self.expected.peek(3), self.actual.peek(3)
        if expected != actual:
            raise Difference(f"peek(3): the model and the engine return\n{changes(expected, actual)}")
        if jobs := self.model.live():
            job = jobs[self.expected.calls % len(jobs)]
            number = self.expected.numbers[job.id]
            explanation = explain(self.actual.queue.explain_input(self.actual.ids[number], None))
            if explanation.claimable != (job in self.model.line()) and job.parked_until != self.clock():
                raise Difference(f"explain({number}): {explanation}")

    def compare_next_due(self) -> None:
        """Check that an engine does not let workers sleep too long. It may wake them too early."""
        now, latest, due = self.clock(), self.model.next_due(), self.actual.queue.next_due().due_at
        if (due is not None and due <= now) or (latest is not None and (due is None or due > latest)):
            raise Difference(f"next_due().due_at\n  now: {now}\n  at the latest: {latest}\n  returned: {due}")


def outcome(side: Side, step: Step) -> Any:
    """Return the result of a call, or the type of its error."""
    try:
        return getattr(side, step.call)(*step.arguments, **step.options)
    except (DuplicateJob, LeaseLost, ValueError) as error:
        return type(error).__name__
    except Difference:
        raise
    except Exception as error:
        raise Difference(f"{step}\n  raised {error!r}") from error


def changes(expected: Any, actual: Any) -> str:
    """Return a line for each value that differs, however deep it is: that of the model, then that of the engine."""
    if hasattr(expected, "_asdict") and hasattr(actual, "_asdict"):
        expected, actual = expected._asdict(), actual._asdict()
    if isinstance(expected, dict) and isinstance(actual, dict):
        pairs = [(name, expected[name], actual[name]) for name in expected]
    elif isinstance(expected, list) and isinstance(actual, list) and jobs_of(expected) == jobs_of(actual):
        pairs = [(index, *pair) for index, pair in enumerate(zip(expected, actual, strict=True))]
    else:
        expected, actual = (jobs_of(value) if isinstance(value, list) else value for value in (expected, actual))
        return f"  {expected} | {actual}\n"
    lines = [f".{name}{line}\n" for name, a, b in pairs if a != b for line in changes(a, b).splitlines()]
    return "".join(lines)


def jobs_of(rows: list[Any]) -> list[Any]:
    """Return only the number of each job, so that an order is easy to compare."""
    return [getattr(row, "id", row) for row in rows]

"""Run the same calls on an engine and on the model, and compare the results.

A trace refers to jobs by integer labels, because the engine and the model assign different IDs:

    checker = Checker(engine, clock, {"ordered": True})
    checker.enqueue(1, group="ada")
    checker.at(5)
    checker.claim("worker", n=2)
    checker.settle({"outcome": "retry", "job": 1, "delay": 3})
    checker.inspect()

Random traces are made of these calls, and a failing one is printed as them, so it can be pasted into a test.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from model.adapter import Adapter, Clock, Difference
from model.queries import Model, ModelStore
from model.transaction import ModelTransaction
from rota.engines.protocol import Engine
from rota.errors import DuplicateJob, LeaseLost, RotaError
from rota.model.explain import explain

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


class Checker:
    """Runs an engine and the model in lockstep."""

    def __init__(self, engine: Engine, clock: Clock, options: dict[str, Any], model: type[Model] = Model) -> None:
        clock.begin()
        engine.resume()  # An earlier trace that was cut short may have left the store paused.
        name = f"model {next(_numbers)}"
        self.clock = clock
        self.engine = engine
        self.model = model(options, clock)
        elsewhere = Model(options, clock)
        elsewhere.next_id = self.model.next_id
        self.expected = Adapter(clock, ModelStore(self.model, elsewhere), self.model, elsewhere=elsewhere)
        handles = engine.queue(name, options), engine.queue(name, {})
        self.actual = Adapter(clock, engine, *handles, elsewhere=engine.queue(f"{name} elsewhere", options))

    def __getattr__(self, call: str) -> Callable[..., Any]:
        return lambda *arguments, **options: self.play(Step(call, arguments, options))

    def play(self, step: Step) -> Any:
        """Make a call on both adapters. Raises `Difference` unless both return the same."""
        if step.call == "at":
            self.clock.time = self.clock.start + step.arguments[0]
            return None
        if step.call in ("transaction", "savepoint"):
            return getattr(self, f"play_{step.call}")(*step.arguments, **step.options)
        expected = outcome(self.expected, step)
        actual = outcome(self.actual, step)
        if expected != actual:
            raise Difference(f"{step}: the model and the engine return\n{changes(expected, actual)}")
        if step.call == "inspect":
            self.play(Step("peek", (3,)))
            self.check_poll()
            self.check_retrying()
            self.check_largest_groups()
            # Exhausted jobs may distort these two until a claim dead-letters them.
            if not self.model.exhausted():
                self.check_explain()
                self.check_next_due()
        return expected

    def play_transaction(self, *steps: Step, rollback: bool = False) -> None:
        """Play steps that are committed or rolled back together (X1)."""
        adapters = self.expected, self.actual
        self.expected.transaction, self.actual.transaction = ModelTransaction(self.model), self.engine.begin()
        try:
            for step in steps:
                self.play(step)
            if not rollback:
                for adapter in adapters:
                    adapter.transaction.commit(lambda: None)
        except RotaError as error:
            raise Difference(f"a transaction raised {error!r}") from error
        finally:
            for adapter in adapters:
                adapter.transaction.rollback()
                adapter.transaction = None

    def play_savepoint(self, *steps: Step, rollback: bool = False) -> None:
        """Play steps inside a savepoint."""
        transactions = self.expected.transaction, self.actual.transaction
        name = f"savepoint_{next(_numbers)}"
        for transaction in transactions:
            transaction.savepoint(name)
        for step in steps:
            self.play(step)
        for transaction in transactions:
            (transaction.rollback_to if rollback else transaction.release)(name)

    def check_poll(self) -> None:
        """Check that a poll never misses work. False positives are allowed (X7)."""
        # A paused or saturated queue may leave its exhausted jobs for later.
        has_exhausted = self.model.exhausted() and not self.model.is_paused() and self.model.capacity() > 0
        latest = self.clock() if has_exhausted or self.model.peek(1) else self.model.next_due()
        name = self.actual.queue.name
        due = self.engine.poll([name]).get(name)
        if latest is not None and (due is None or due.due_at is None or due.due_at > latest):
            raise Difference(f"poll() returned {due}, but there is work at {latest}")

    def check_retrying(self) -> None:
        """Check the retrying count, which may omit jobs that are due or expired (Q14)."""
        retrying = [job for job in self.model.live() if job.state == "pending" and job.attempts]
        required = [job for job in retrying if job.run_at > self.clock() and not self.model.is_expired(job)]
        count = self.actual.queue.stats().retrying
        if not len(required) <= count <= len(retrying):
            raise Difference(f"stats().retrying is {count}, expected {len(required)} to {len(retrying)}")

    def check_largest_groups(self) -> None:
        """Q14 leaves open whether an expired lease counts, or an event in its last microsecond of being parked."""
        jobs = [job for job in self.model.live() if not self.model.is_running(job)]
        if all(job.state == "pending" and job.parked_until != self.clock() for job in jobs):
            self.play(Step("largest_groups", (3,)))

    def check_explain(self) -> None:
        """Check that `explain` agrees with the model on whether a job is claimable (Q14)."""
        if jobs := self.model.live():
            job = jobs[self.expected.calls % len(jobs)]
            label = self.expected.labels[job.id]
            explanation = explain(self.actual.queue.explain_input(self.actual.ids[label], None))
            # Q14 lets `explain` report a parked event as ready one microsecond early.
            if (explanation.kind == "ready") != (job in self.model.ready()) and job.parked_until != self.clock():
                raise Difference(f"explain({label}): {explanation}")

    def check_next_due(self) -> None:
        """Check that an engine does not let workers sleep too long. It may wake them too early."""
        now, latest, due = self.clock(), self.model.next_due(), self.actual.queue.next_due().due_at
        if (due is not None and due <= now) or (latest is not None and (due is None or due > latest)):
            raise Difference(f"next_due().due_at\n  now: {now}\n  at the latest: {latest}\n  returned: {due}")


def outcome(adapter: Adapter, step: Step) -> Any:
    """Return the result of a call, or the type of its error."""
    try:
        return getattr(adapter, step.call)(*step.arguments, **step.options)
    except (DuplicateJob, LeaseLost, ValueError) as error:
        return "foreign key" if getattr(error, "is_foreign", False) else type(error).__name__
    except Difference:
        raise
    except Exception as error:
        raise Difference(f"{step}\n  raised {error!r}") from error


def changes(expected: Any, actual: Any) -> str:
    """Format a recursive diff, as `model | engine`."""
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
    """Reduce rows to their labels, to make ordering differences readable."""
    return [getattr(row, "id", row) for row in rows]

"""Random jobs in a rollout, and a reference model of what each run does to them.

A release is the set of `KINDS` whose type is `int | str` in it. For the others, it is `int`. A release stores a string
wherever it can, so a value fits unless it is a string and the reader's release lacks its kind.
"""

from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import NamedTuple

import rota

KINDS = ("arguments", "step", "loop", "signal", "gather")
MAX_ATTEMPTS = 3
DAY = 86_400
# In seconds. No sum of `ADVANCES` equals a delay or a day, and none lies within the jitter of `LONGEST_DEFERRAL`.
LONGEST_DEFERRAL, BACKOFF, SLEEP, FOREVER = 60, 100, 200, 10**9
ADVANCES = (0, 70, 70, 70, 210, 50_000, 90_000)


class Call(NamedTuple):
    """A call in a workflow, or the whole of a plain job."""

    kind: str
    name: str
    failures: int = 0
    """How many times its function raises before it first succeeds."""


class Wait(NamedTuple):
    """What does not fit, and since when."""

    call: Call
    since: float


ARGUMENTS = Call("arguments", "arguments")


def generate_calls(rng):
    if rng.random() < 0.3:
        return [Call("plain", "plain", rng.choice([0, 1, 2, 4]))]
    kinds = [*rng.choices(["step", "step", "loop", "signal", "gather", "sleep"], k=rng.randint(1, 4)), "sleep", "step"]
    failures = [rng.choice([0, 0, 1, 2, 4]) if kind == "step" else 0 for kind in kinds]
    return [Call(kind, f"{kind}-{index}", failures[index]) for index, kind in enumerate(kinds)]


def value_in(release, kind):
    return "text" if kind in release else 1


def build_app(store, clock, release, programs, effects):
    """Return a release's app. Its tasks make the calls in `programs[label]`, and append to `effects[label]`."""
    app = rota.App(store, task_defaults={"max_attempts": MAX_ATTEMPTS, "backoff": lambda attempt, error: BACKOFF})
    app.queue("other")
    types = SimpleNamespace(**{kind: int | str if kind in release else int for kind in KINDS})

    def perform(label, name, failures=0):
        effects[label].append(name)
        if effects[label].count(name) <= failures:
            raise ConnectionError(name)

    def step(label, call) -> types.step:
        perform(label, call.name, call.failures)
        return value_in(release, "step")

    @app.task(name="child")
    def child(label: int, name: str) -> types.gather:
        perform(label, name)
        return value_in(release, "gather")

    def make(job, label, call):
        def page(cursor: types.loop) -> types.loop | None:
            perform(label, call.name)
            return value_in(release, "loop") if cursor == 0 else None

        clock.advance(0.000_001)  # `from_step` tells the later steps by their times.
        match call.kind:
            case "plain":
                return perform(label, call.name, call.failures)
            case "step":
                return job.step(call.name, step, label, call)
            case "loop":
                return job.loop(call.name, page, 0, interval=SLEEP)
            case "signal":
                return job.receive(rota.Signal(call.name, types.signal), timeout=FOREVER)
            case "gather":
                return job.gather(call.name, [child.item(label, call.name)] * 2)[0]
        job.sleep(call.name, SLEEP)
        return None

    @app.task(name="run")
    def run(label: int, value: types.arguments) -> list[int | str | None]:
        job = rota.current_job()
        try:
            return [make(job, label, call) for call in programs[label]]
        except rota.Cancelled:
            job.step("refund", perform, label, "refund")
            raise

    return app


class EndOfRun(Exception):
    """Ends a run of the model."""


@dataclass
class Expected:
    """What a job should be like. Its state is "gone" once it has been deleted."""

    calls: list[Call]
    argument: int | str
    due_at: float
    state: str = "pending"
    attempts: int = 0
    wait: Wait | None = None
    is_edited: bool = False
    """Whether an operator has changed it since its last run."""
    is_cancelled: bool = False
    effects: list[str] = field(default_factory=list)
    values: dict[Call, int | str | None] = field(default_factory=dict)
    """Of steps, gathers, signals and ended sleeps, and the cursors of loops."""
    deadlines: dict[Call, float] = field(default_factory=dict)
    reached: set[Call] = field(default_factory=set)

    @property
    def is_plain(self):
        return self.calls[0].kind == "plain"

    @property
    def result(self):
        return [self.values.get(call) for call in self.calls]

    def calls_from(self, call):
        return self.calls[self.calls.index(call) :]

    def run(self, release, now):
        """Predict what draining a release does."""
        if self.state != "pending" or self.due_at > now:
            return
        self._release, self._now, self._last_wait = release, now, self.wait
        self.wait, self.is_edited = None, False
        try:
            self._read(ARGUMENTS, self.argument)
            for call in self.calls:
                self.reached.add(call)
                getattr(self, f"_{call.kind}")(call)
            self.state = "done"
        except EndOfRun:
            pass

    def _read(self, call, value):
        if isinstance(value, int) or call.kind in self._release:
            return
        is_continued = self._last_wait is not None and self._last_wait.call == call
        wait = self._last_wait if is_continued else Wait(call, self._now)
        if call == ARGUMENTS and self._now - wait.since > DAY:
            self.state = "dead"
        else:
            self.wait, self.due_at = wait, self._now + LONGEST_DEFERRAL
        raise EndOfRun

    def _stop_if_cancelled(self):
        if self.is_cancelled:
            self.effects.append("refund")
            self.state = "gone"
            raise EndOfRun

    def _suspend_until(self, deadline):
        if self._now < deadline:
            self.due_at = deadline
            raise EndOfRun

    def _plain(self, call):
        self.effects.append(call.name)
        if self.effects.count(call.name) <= call.failures:
            self.attempts, self.due_at = self.attempts + 1, self._now + BACKOFF
            self.state = "dead" if self.attempts == MAX_ATTEMPTS else "pending"
            raise EndOfRun

    def _store(self, call, value):
        self.values[call], self.attempts = value, 0

    def _step(self, call):
        if call not in self.values:
            self._stop_if_cancelled()
            self._plain(call)
            self._store(call, value_in(self._release, "step"))
        self._read(call, self.values[call])

    def _gather(self, call):
        if call not in self.values:
            self._stop_if_cancelled()
            self.effects += [call.name] * 2
            self._store(call, value_in(self._release, "gather"))
        self._read(call, self.values[call])

    def _loop(self, call):
        if call not in self.values:
            self._stop_if_cancelled()
            self.effects.append(call.name)
            self._store(call, value_in(self._release, "loop"))
            self.deadlines[call] = self._now + SLEEP
        if self.values[call] is not None:
            if not self.is_cancelled:
                self._suspend_until(self.deadlines[call])
            self._read(call, self.values[call])
            self._stop_if_cancelled()
            self.effects.append(call.name)
            self._store(call, None)

    def _signal(self, call):
        if call not in self.values:
            self._stop_if_cancelled()
            self._suspend_until(self.deadlines.setdefault(call, self._now + FOREVER))
        self._read(call, self.values[call])

    def _sleep(self, call):
        if call not in self.values:
            self._stop_if_cancelled()
            self._suspend_until(self.deadlines.setdefault(call, self._now + SLEEP))
            self._store(call, None)

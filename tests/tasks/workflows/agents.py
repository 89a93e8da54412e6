"""Random sagas with versions, an inbox, step options, DAGs and a stream, and the log of what one of their jobs does.

A disruption can come at any point, so a job has many correct outcomes and no reference to be compared with, as those of
`programs.py` have. It only keeps a `Log`, which `test_disruptions.py` holds to the contract.
"""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import rota

from .programs import Declined, complete

CHAT = rota.Inbox("chat", str)
LEASE, WAIT = 30, 100
QUOTAS, PRICE = ("shared", "tenant"), 2


class Step(NamedTuple):
    """The options of a step or loop, and how many of its calls fail."""

    failures: float = 0
    max_attempts: int | None = None
    is_fatal: bool = False
    spends: bool = False

    def options(self):
        options = {"max_attempts": self.max_attempts, "fail_on": self.is_fatal and Declined}
        options["spend"] = self.spends and dict.fromkeys(QUOTAS, PRICE)
        return {name: value for name, value in options.items() if value}


class Dag(NamedTuple):
    needs: dict[str, list[str]]
    failing: set[str]
    errors: str
    is_shielded: bool

    def succeeds(self, node):
        return node not in self.failing and all(map(self.succeeds, self.needs[node]))


def generate(rng):
    """Return a program: a list of statements, each a kind, a name and any details."""

    def step():
        max_attempts, is_fatal = rng.choice([None, None, 1, 1, 2, 4]), rng.random() < 0.2
        failures = rng.choice([0, 0, 1, math.inf] if max_attempts or is_fatal else [0, 0, 1])
        return Step(failures, max_attempts, is_fatal, spends=rng.random() < 0.3)

    def statement(number):
        (kind,) = rng.choices(["step", "loop", "parallel", "dag", "receive", "poll"], [3, 1, 1, 2, 1, 1])
        name = f"{kind}{number}"
        if kind == "dag":
            nodes = "abcd"[: rng.randint(2, 4)]
            needs = {node: rng.sample(nodes[:index], rng.randint(0, index)) for index, node in enumerate(nodes)}
            failing = {node for node in nodes if rng.random() < 0.15}
            return kind, name, Dag(needs, failing, rng.choice(["raise", "return", "return"]), rng.random() < 0.25)
        return (kind, name) if kind in ("receive", "poll") else (kind, name, step())

    program = [statement(number) for number in range(rng.randint(1, 3))]
    return program + rng.choice([[], [("drain", "drain")], [("drain", "drain")], [("fail", "fail")]])


class Crash(BaseException):
    """Stops the code of a worker that counts as dead."""


@dataclass
class Call:
    """A call of a step's function or of a node. Its position in the log is its value."""

    name: str
    job_id: int
    at: float
    run: int
    version: int | None
    """The path that a step is on. A node has none."""
    step: Step
    has_succeeded: bool


class Log:
    """Everything that a job and its children have done and seen.

    Attributes:
        run: The number of the present run.
        charged: What each quota has been charged, less any refunds.
        values: The values that any run has got from each step and node.
        failures: The steps that have raised `StepFailed`.
        readings: The messages that each run has received, with `None` for a timeout.
        faults: Broken guarantees that only show at the moment.
    """

    def __init__(self, clock):
        self.clock, self.run, self.has_crashed = clock, 0, False
        self.calls, self.readings, self.faults = [], [], []
        self.charged, self.values, self.failures = dict.fromkeys(QUOTAS, 0), defaultdict(set), {}

    def calls_of(self, name):
        return [call for call in self.calls if call.name == name]

    def call(self, name, step, version):
        if self.has_crashed:
            raise Crash
        job, has_succeeded = rota.current_job(), len(self.calls_of(name)) >= step.failures
        self.calls.append(Call(name, job.id, self.clock.now(), self.run, version, step, has_succeeded))
        value = len(self.calls) - 1
        if min(self.charged.values()) < PRICE * sum(call.step.spends for call in self.calls):
            self.faults.append(f"{name} ran uncharged")
        if not has_succeeded:
            raise Declined(name)
        job.emit(value)
        return value


def build_app(store, log, program, version, is_async):
    """Return a release's app and its workflow. Version 1 has only the old path, and version 2 has both."""
    app = rota.App(store, task_defaults={"max_attempts": 3, "backoff": 0, "keep_done": 10**6})
    app.queue("default", visibility=LEASE)

    @app.task(name="node", fail_on=Declined)
    def node(name: str, fails: bool, inputs: dict[str, int]) -> int:
        for other, value in inputs.items():
            log.values[other].add(value)
        return log.call(name, Step(math.inf if fails else 0, is_fatal=True), None)

    async def flow() -> None:
        await Agent(log, node, rota.current_job().version if version > 1 else 1, is_async).run(program)

    def sync_flow() -> None:
        complete(flow())

    return app, app.task(flow if is_async else sync_flow, name="agent", version=version, inbox=CHAT)


class Agent:
    """One run of a program. If it fails or is cancelled, it undoes what Rota has reported as done."""

    def __init__(self, log, node, version, is_async):
        self._log, self._node, self._version, self._is_async = log, node, version, is_async
        self._job, self._to_undo, self._messages = rota.current_job(), [], []
        log.readings.append(self._messages)

    async def run(self, program):
        try:
            for kind, name, *details in program:
                await getattr(self, f"_{kind}")(f"{name} v{self._version}", *details)
        except rota.Fail, rota.Cancelled:
            with self._job.shield():
                for name in reversed(self._to_undo):
                    await self._call("step", f"undo {name}", self._function(f"undo {name}", Step()))
            raise

    async def _call(self, method, *args, **kwargs):
        if self._is_async:
            return await getattr(self._job, f"a{method}")(*args, **kwargs)
        return getattr(self._job, method)(*args, **kwargs)

    def _colour(self, function):
        async def afunction(*args):
            return function(*args)

        return afunction if self._is_async else function

    def _function(self, name, step):
        return self._colour(lambda: self._log.call(name, step, self._version))

    def _options(self, step):
        return self._job.step_options(**step.options()) if step.options() else nullcontext()

    def _accept(self, names, outcomes):
        for name, outcome in zip(names, outcomes, strict=False):  # A call that has not begun has no outcomes.
            if isinstance(outcome, int):
                self._log.values[name].add(outcome)
                self._to_undo.append(name)

    async def _step(self, name, step):
        try:
            with self._options(step):
                self._accept([name], [await self._call("step", name, self._function(name, step))])
        except rota.StepFailed:
            self._log.failures[name] = step

    async def _loop(self, name, step):
        def one_round(cursor):
            self._log.call(f"{name}#{cursor}", step, self._version)
            return None if cursor else 1

        self._to_undo += [f"{name}#0", f"{name}#1"]
        try:
            with self._options(step):
                await self._call("loop", name, self._colour(one_round), 0)
        except rota.StepFailed:
            self._log.failures[f"{name}#1" if self._log.calls_of(f"{name}#1") else f"{name}#0"] = step
            raise

    async def _parallel(self, name, step):
        steps = {f"{name}/0": step, f"{name}/1": step._replace(failures=0)}
        functions = {each: self._function(each, steps[each]) for each in steps}
        try:
            with self._options(step):  # Threads would change the order of the store calls from one try to the next.
                outcomes = await self._call("parallel", functions, limit=1 + self._is_async, errors="return")
        except rota.Cancelled as error:
            self._accept(steps, error.outcomes)
            raise
        self._accept(steps, outcomes)
        self._log.failures |= {each.step: steps[each.step] for each in outcomes if isinstance(each, rota.StepFailed)}

    async def _dag(self, name, dag):
        def item(node, *results):
            inputs = {f"{name}/{other}": result for other, result in zip(dag.needs[node], results, strict=True)}
            return self._node.item(f"{name}/{node}", node in dag.failing, inputs)

        names, nodes = [f"{name}/{node}" for node in dag.needs], {node: partial(item, node) for node in dag.needs}
        try:
            with self._job.shield() if dag.is_shielded else nullcontext():
                results = await self._call("dag", name, nodes, after=dag.needs, errors=dag.errors)
        except rota.Cancelled as error:
            self._expect(not dag.is_shielded, f"{name} was cancelled in a shield")
            self._accept(names, error.outcomes)
            raise
        except rota.ChildFailed:
            self._expect(dag.failing and dag.errors == "raise", f"{name} failed")
            self._expect_nodes(name, dag, {node for node in dag.needs if self._has_succeeded(f"{name}/{node}")})
            self._to_undo += names
            raise
        self._expect(not dag.failing or dag.errors == "return", f"{name} hid a failure")
        self._expect_nodes(name, dag, {node for node, result in results.items() if isinstance(result, int)})
        self._accept(names, results.values())

    def _has_succeeded(self, name):
        return any(call.has_succeeded for call in self._log.calls_of(name))

    def _expect_nodes(self, name, dag, succeeded):
        self._expect(succeeded == set(filter(dag.succeeds, dag.needs)), f"{name} ended with {sorted(succeeded)}")

    def _expect(self, condition, fault):
        if not condition:
            self._log.faults.append(fault)

    async def _receive(self, name, timeout=WAIT):
        """Answer the next message, and return it."""
        if None in self._messages:
            return None
        self._messages.append(message := await self._call("receive", CHAT, timeout=timeout))
        if message is not None:
            await self._step(f"{name} answers {message}", Step())
        return message

    async def _poll(self, name):
        if await self._call("sleep", name, WAIT, until=CHAT):
            self._expect(await self._receive(name, 0), f"{name} woke without a message")

    async def _drain(self, name):
        for number in itertools.count():
            if await self._receive(f"{name} {number}", 0) is None:
                return

    async def _fail(self, name):
        raise rota.Fail("the program gives up")

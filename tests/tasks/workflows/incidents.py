"""Random workflows that an incident kills, and the outside world in which their steps take effect.

A program is a list of statements, each a tuple of a kind, a name and any details. The `World` is the oracle: it knows
which effects hold, and collects the faults that a workflow commits after a repair.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from contextlib import nullcontext
from functools import partial

import rota
from rota.testing import ManualClock

HOUR = 3600
TIMEOUT = 100 * HOUR
KILLERS = "fail", "error", "timeout", "crash"
APPROVALS = rota.Inbox("approvals", dict[str, int])


class TickingClock(ManualClock):
    """Like a real clock, it gives two writes different times."""

    def now_microseconds(self) -> int:
        self.jump_to(super().now_microseconds() + 1)
        return super().now_microseconds()


def generate(rng: random.Random) -> list[tuple]:
    """Return a program."""
    numbers = itertools.count()
    weights = {"step": 6, "parallel": 3, "signal": 2, "gather": 2, "sleep": 1, "loop": 1, "fallback": 1}
    weights |= {"counted": 2, "dag": 2, "message": 2}

    def statement(depth):
        choices = weights | ({"saga": 5} if depth else {})
        (kind,) = rng.choices(list(choices), list(choices.values()))
        name = f"{kind}{next(numbers)}"
        match kind:
            case "parallel":  # Each step lets the others overtake it a number of times.
                return kind, name, {f"{name}/{index}": rng.randrange(4) for index in range(3)}, rng.choice([1, 3])
            case "gather":
                return kind, name, rng.choice(["plain child", "child workflow"])
            case "counted":
                return kind, name, rng.choice([1, 3])
            case "dag":
                return kind, name, {node: rng.sample("abc"[:i], rng.randint(0, i)) for i, node in enumerate("abc")}
            case "saga":
                # A bare handler that the workflow gets past looks like a fallback, so its undoing is invisible.
                style = rng.choice(["shield", "shield and go on", "bare handler", "children", "after an if"])
                return kind, name, block(depth - 1), style
        return kind, name

    def block(depth):
        return [statement(depth) for _ in range(rng.randint(2, 3))]

    return [*block(2), ("step", "last")]


def effects_of(program, undoing=True):
    """Yield the names of all the effects that a program can have."""
    for kind, name, *details in program:
        if kind == "saga":
            yield from effects_of(details[0], undoing)
            if undoing:
                yield from (f"{name} undoes {effect}" for effect in effects_of(details[0], False))
        elif kind == "parallel":
            yield from details[0]
        elif kind == "gather":
            yield from (f"{name}/0", f"{name}/1")
        elif kind == "dag":
            yield from (f"{name}/{node}" for node in details[0])
        elif kind not in ("signal", "message", "sleep"):
            yield name


def statements_of(program, wanted):
    """Yield the name and details of each statement of one kind."""
    for kind, name, *details in program:
        if kind == wanted:
            yield name, *details
        elif kind == "saga":
            yield from statements_of(details[0], wanted)


class World:
    """Performs the effects of one job.

    Attributes:
        broken: How each broken effect ends its attempt. After a timeout or a crash, it has happened all the same.
        calls: How often each function has been called since the test last cleared this.
        effects: The effects since the test last cleared this.
        ever: All effects so far.
        latest: The effects since the workflow's latest run began.
        undone: The effects that a compensation has undone, and that have not happened again.
        seen: The values that the latest run has got from its steps and children, by name.
    """

    def __init__(self, clock):
        self.clock = clock
        self.broken, self.effects, self.seen, self.faults = {}, [], {}, []
        self.ever, self.latest, self.undone = set(), set(), set()
        self.calls = Counter()
        self._serial_numbers = itertools.count()

    async def perform(self, name, basis=None, delay=0):
        """Return a value that no other call returns, along with the `basis` on which it was computed."""
        self.calls[name] += 1
        for _ in range(delay):
            await asyncio.sleep(0)
        if (killer := self.broken.get(name)) in ("fail", "error"):
            raise (rota.Fail if killer == "fail" else ConnectionError)(name)
        self.take_effect(name)
        if killer == "crash":  # To the store, that is a lease that nobody renews.
            self.clock.advance(HOUR)
            await asyncio.sleep(0)
        elif killer == "timeout":
            loop = asyncio.get_running_loop()
            loop.time = partial(lambda time: time() + 2 * TIMEOUT, loop.time)
            await asyncio.Event().wait()
        return [next(self._serial_numbers), basis]

    def take_effect(self, name):
        self.effects.append(name)
        self.ever.add(name)
        self.latest.add(name)
        self.undone.discard(name)
        if " undoes " in name:
            self.undone.add(name.partition(" undoes ")[2])


class Workflow:
    """Runs a program as a task."""

    def __init__(self, app, world, program, max_attempts):
        self._world = world
        options = {"max_attempts": max_attempts, "timeout": TIMEOUT, "keep_done": 10**9}

        async def plain(name: str, basis: list) -> list:
            return await world.perform(name, basis)

        async def with_a_step(name: str, basis: list) -> list:
            return await rota.current_job().astep("work", world.perform, name, basis)

        self._children = {
            "plain child": app.task(plain, queue="children", **options),
            "child workflow": app.task(with_a_step, queue="children", **options),
        }

        async def flow() -> None:
            world.seen, world.latest, self._begun = {}, set(), []
            for statement in program:
                await self._block([statement])
                if undone := world.undone.intersection(self._begun):
                    world.faults.append(f"it went on without {sorted(undone)}")

        self.task = app.task(flow, inbox=APPROVALS, **options)

    async def _block(self, program):
        for kind, *arguments in program:
            await getattr(self, f"_{kind}")(rota.current_job(), *arguments)

    def _basis(self):
        return sorted(self._world.seen.values())

    def _accept(self, names, values, basis=None):
        """Check that values were computed from what precedes them now. One from an operator has no basis."""
        world, basis = self._world, self._basis() if basis is None else basis
        for name, (number, used) in zip(names, values, strict=True):
            if used not in (None, basis):
                world.faults.append(f"{name} kept a value that was computed from forgotten ones")
            world.seen[name] = number

    async def _step(self, job, name):
        self._begun.append(name)
        self._accept([name], [await job.astep(name, self._world.perform, name, self._basis())])

    async def _counted(self, job, name, limit):
        try:
            with job.step_options(max_attempts=limit):
                await self._step(job, name)
        finally:
            if self._world.calls[name] > limit:
                self._world.faults.append(f"{name} was called more than {limit} times")

    async def _parallel(self, job, name, delays, limit):
        self._begun += delays
        calls = {each: partial(self._world.perform, each, self._basis(), delay) for each, delay in delays.items()}
        self._accept(delays, await job.aparallel(calls, limit=limit))

    async def _loop(self, job, name):
        async def one_round(cursor: int) -> int | None:
            if cursor:
                return None
            await self._world.perform(name)
            return 1

        self._begun.append(name)
        await job.aloop(name, one_round, 0, interval=60)

    async def _gather(self, job, name, child):
        names = [f"{name}/0", f"{name}/1"]
        self._begun += names
        items = [self._children[child].item(each, self._basis()) for each in names]
        self._accept(names, await job.agather(name, items))

    async def _dag(self, job, name, needs):
        def item(node, *results):
            return self._children["plain child"].item(f"{name}/{node}", basis + [number for number, _ in results])

        basis = self._basis()
        self._begun += [f"{name}/{node}" for node in needs]
        results = await job.adag(name, {node: partial(item, node) for node in needs}, after=needs)
        for node, others in needs.items():
            self._accept([f"{name}/{node}"], [results[node]], basis + [results[other][0] for other in others])

    async def _sleep(self, job, name):
        await job.asleep(name, 60)

    async def _message(self, job, name):
        await self._signal(job, name, APPROVALS)

    async def _signal(self, job, name, inbox=None):
        """A signal is an approval of the values that the workflow had when it was sent."""
        approved = await job.areceive(inbox or rota.Signal(name, dict[str, int]), timeout=10**8)
        if stale := [each for each, number in approved.items() if self._world.seen.get(each, number) != number]:
            self._world.faults.append(f"{name} approved older values of {stale}")

    async def _fallback(self, job, name):
        try:
            await self._step(job, name)
        except rota.StepFailed:
            other = f"{self._begun.pop()} instead"
            self._accept([other], [await job.astep(other, self._world.perform, other)])

    async def _saga(self, job, name, body, style):
        first, has_failed = len(self._begun), False
        try:
            await self._block(body)
        except rota.Fail:
            has_failed = True
            if style != "after an if":
                await self._undo(job, name, self._begun[first:], style)
            if style not in ("shield and go on", "after an if"):
                raise
        if has_failed and style == "after an if":
            await self._undo(job, name, self._begun[first:], style)
        if has_failed:
            del self._begun[first:]

    async def _undo(self, job, name, begun, style):
        names = [f"{name} undoes {each}" for each in reversed(begun)]
        with nullcontext() if style == "bare handler" else job.shield():
            if style == "children":
                await job.agather(f"{name} undoes", [self._children["plain child"].item(each, []) for each in names])
            for each in names if style != "children" else ():
                await job.astep(each, self._world.perform, each)

"""Random sagas with parallel branches and children are cancelled while a real worker runs them. Contract: F16.

They have no single right history, so `violations` checks the order of their events. `ROTA_TEST_SCALE` multiplies their
number.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any, NamedTuple

import pytest

import rota
from rota.client._async import cancellation, runtime
from rota.core import rules
from rota.tasks.workflows._async import children, storage
from rota.tasks.workflows.run import Run
from support.wait import until
from support.workers import WorkerThread

SCALE = int(os.environ.get("ROTA_TEST_SCALE", "1"))
MEMORY = pytest.mark.parametrize("engine", ["memory"], indirect=True)


class Node(NamedTuple):
    """A statement. A `saga` undoes the effects in its body, and `plain` is a child without steps."""

    kind: str
    name: str
    body: tuple[Node, ...] = ()
    variant: bool = False

    def effects(self) -> list[str]:
        return (
            [self.name] if self.kind in ("step", "plain") else [name for node in self.body for name in node.effects()]
        )


class Event(NamedTuple):
    kind: str
    name: str = ""
    job: int = 0
    branch: str = ""
    is_shielded: bool = False


class Place(NamedTuple):
    """Where a statement runs."""

    saga: int
    branch: str = ""
    is_shielded: bool = False


def generate(rng: random.Random) -> Node:
    names = map(str, itertools.count())

    def node(kind: str, depth: int, can_wait: bool) -> Node:
        name, variant = next(names), rng.random() < 0.5
        if kind == "parallel":
            body = [node(rng.choice(["saga", "saga", "shield", "block"]), depth, False) for _ in range(3)]
        elif kind == "gather":
            body = [node(rng.choice(["plain", "plain", "saga"]), depth, True) for _ in range(2)]
        elif kind in ("step", "plain", "sleep"):
            body = []
        else:
            kinds = ["step"] * 3 + ["sleep"] * can_wait
            if depth:
                kinds += ["saga", "shield", "swallow", "parallel", "parallel"] + ["gather"] * 3 * can_wait
            body = [node(rng.choice(kinds), depth - 1, can_wait) for _ in range(2)]
        return Node(kind, name, tuple(body), variant)

    saga = node("saga", 2, True)
    return saga._replace(body=(node("step", 0, True), *saga.body, Node("forever", "forever")))


class Sagas:
    """Runs sagas at the same time. Each is cancelled from inside one of its effects, so work is running then."""

    def __init__(self, url: str, seeds: range) -> None:
        self.app = rota.App(url, task_defaults={"backoff": 0.02, "max_attempts": 10})
        self.programs = {seed: generate(random.Random(seed)) for seed in seeds}
        self.events: dict[int, list[Event]] = {seed: [] for seed in seeds}
        self._triggers = {seed: random.Random(seed).choice(self.programs[seed].effects()) for seed in seeds}
        self._nodes = {(seed, program.name): program for seed, program in self.programs.items()}

        @self.app.task
        async def task(saga: int, name: str, is_shielded: bool) -> None:
            await self._run(self._nodes[saga, name], Place(saga, name, is_shielded))

        self._task = task
        self._results = {seed: task.enqueue(seed, self.programs[seed].name, False) for seed in seeds}

    def finish(self) -> list[str]:
        """Run every saga to its end, and return the violations."""
        queue, worker = self.app.store.queue("default"), WorkerThread(self.app)
        try:
            until(lambda: not (stats := queue.stats()).pending and not stats.processing)
            dead = [f"dead: {job.last_error}" for job in queue.jobs(state="dead")]
        finally:
            worker.stop()
            self.app.close()
        return dead + [f"saga {seed}: {text}" for seed, events in self.events.items() for text in violations(events)]

    def _record(self, kind: str, name: str, place: Place) -> int:
        """Record an event, and return how often it has happened."""
        events = self.events[place.saga]
        events.append(Event(kind, name, rota.current_job().id, place.branch, place.is_shielded))
        return sum(event[:2] == (kind, name) for event in events)

    async def _work(self, node: Node, place: Place) -> None:
        count = self._record(f"start {node.kind}", node.name, place)
        try:
            if node.name == self._triggers[place.saga] and count == 1:
                await self._results[place.saga].acancel()
                self._record("requested", "", place)
            await asyncio.sleep(0.15 if node.variant else 0)
        finally:
            self._record(f"end {node.kind}", node.name, place)
        if node.kind == "plain" and count == 1 and int(node.name) % 2:
            raise ConnectionError

    async def _undo(self, saga: str, effect: str, place: Place) -> None:
        self._record("undo", effect, place)
        await asyncio.sleep(0.003 * (int(saga) % 7))
        if self._record("tried", f"{saga} {effect}", place) == 1 and int(effect) % 13 == 0:
            raise ConnectionError
        self._record("kept", f"{saga} {effect}", place)

    async def _run(self, node: Node, place: Place) -> None:
        job = rota.current_job()
        match node.kind:
            case "step":
                await job.astep(node.name, self._work, node, place)
            case "plain":
                await self._work(node, place)
            case "sleep" | "forever":
                await job.asleep(node.name, 0.01 if node.kind == "sleep" else 3600)
            case "parallel" if node.variant and all(each.kind == "step" for body in node.body for each in body.body):
                # Unlike a TaskGroup, this lets the workflow go on beside its branches, so they must be simple.
                await asyncio.gather(*(self._run(branch, place._replace(branch=branch.name)) for branch in node.body))
            case "parallel":
                async with asyncio.TaskGroup() as group:
                    for branch in node.body:
                        group.create_task(self._run(branch, place._replace(branch=branch.name)))
            case "gather":
                self._nodes |= {(place.saga, child.name): child for child in node.body}
                items = [self._task.item(place.saga, child.name, place.is_shielded) for child in node.body]
                await job.agather(node.name, items)
            case "shield":
                await self._run_shielded(node, place._replace(is_shielded=True))
            case _:
                await self._run_block(node, place)

    async def _run_shielded(self, node: Node, place: Place) -> None:
        with rota.current_job().shield():
            self._record("promised", node.name, place)
            for statement in node.body:
                await self._run(statement, place)
        self._record("kept", node.name, place)

    async def _run_block(self, node: Node, place: Place) -> None:
        job = rota.current_job()
        try:
            for statement in node.body:
                await self._run(statement, place)
        except* rota.Cancelled:
            self._record("seen", "", place)
            if node.kind == "saga":
                for effect in node.effects():
                    self._record("promised", f"{node.name} {effect}", place)
                with job.shield() if node.variant else nullcontext():
                    for effect in reversed(node.effects()):
                        await job.astep(f"undo {node.name} {effect}", self._undo, node.name, effect, place)
            if node.kind != "swallow":
                raise


def violations(events: list[Event]) -> Iterator[str]:
    """Yield each rule that a saga's events break."""
    late: Counter[tuple[int, str]] = Counter()
    for index, event in enumerate(events):
        before, after = events[:index], events[index + 1 :]
        is_requested = any(other.kind == "requested" for other in before)
        if event.kind == "promised" and not any(other[:2] == ("kept", event.name) for other in events):
            yield f"the shielded work {event.name} was lost"
        if event.kind.startswith("end") and not any(other[:2] == ("undo", event.name) for other in after):
            yield f"effect {event.name} was not undone afterwards"
        if event.is_shielded:
            continue
        if event.kind == "start step":
            # A branch may have looked for a request just before it came.
            late[event.job, event.branch] += is_requested
            if late[event.job, event.branch] > 1 or any(
                (other.kind, other.job) == ("seen", event.job) for other in before
            ):
                yield f"step {event.name} started after the request"
        elif event.kind == "end step" and any((other.kind, other.job) == ("undo", event.job) for other in before):
            yield f"a compensation overtook step {event.name}"
        elif (
            event.kind == "end plain"
            and is_requested
            and any(other[:2] == ("start plain", event.name) for other in after)
        ):
            yield f"child {event.name} was retried after the request"


@MEMORY
def test_a_few_cancelled_sagas_clean_up(url: str) -> None:
    assert Sagas(url, range(3)).finish() == []


@pytest.mark.long
@pytest.mark.parametrize("part", range(SCALE))
def test_cancelled_sagas_clean_up(url: str, engine: str, part: int) -> None:
    count = 50 if engine == "memory" else 10
    assert Sagas(url, range(part * count, (part + 1) * count)).finish() == []


async def do_nothing(*args: Any) -> None:
    pass


async def collect_at_once(run: Run, name: str, batches: list[Any], real: Any = children._collect) -> list[Any]:
    return [(None, "gone")] * 2 if run.is_requested else await real(run, name, batches)


def delete_running_children(state: Any, real: Any = rules.cancel_action, **facts: bool) -> Any:
    return real(state, **facts | {"is_child": False})


def shield_after_the_first(run: Run, real: Any = Run.is_shielded) -> bool:
    return (run.is_cancelled and run.is_branch) or real(run)


FAULTS = {
    "only one branch is cancelled": (Run, "is_shielded", shield_after_the_first, "after the request"),
    "Cancelled does not wait": (Run, "must_hold_cancellation", lambda run, is_interrupted: False, "overtook"),
    "a TaskGroup interrupts shields": (runtime, "run_protected", lambda function, must_stop: function(), "was lost"),
    "running children are deleted": (rules, "cancel_action", delete_running_children, "not undone afterwards"),
    "gather does not wait": (children, "_collect", collect_at_once, "not undone afterwards"),
    "plain children are retried": (storage, "admit_child", do_nothing, "was retried"),
    "shielded children are cancelled": (cancellation, "_SPARING_PREFIXES", ("gather:",), "dead"),
}


@pytest.mark.long
@MEMORY
@pytest.mark.parametrize("fault", FAULTS)
def test_a_planted_fault_is_detected(url: str, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    *patch, symptom = FAULTS[fault]
    monkeypatch.setattr(*patch)

    runs = (Sagas(url, range(start, start + 25)).finish() for start in range(0, 500, 25))
    assert any(symptom in violation for found in runs for violation in found)

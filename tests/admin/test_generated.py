"""Random actions on random stores, whose jobs change between a plan and its confirmation."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pytest

import rota
from rota.model.checkpoints import WAKE_TASK
from rota.records import JobRecord
from rota.testing import ManualClock

from .conftest import Operator, Request, spread_over_engines

QUEUES = ("a", "b")
MOVED = "c"
ERRORS = ("refused", "declined")
HOUR = 3_600
ROUNDS = 8

Jobs = dict[int, JobRecord]


class Case(NamedTuple):
    request: Request
    selects: Callable[[JobRecord], bool]
    is_bulk: bool


class World:
    """A store, and everything but the operator that changes it."""

    def __init__(self, store: rota.Store, clock: ManualClock, rng: random.Random) -> None:
        self.store, self.clock, self.rng = store, clock, rng
        self.running: list[Any] = []
        self._start_workflows()
        for _ in range(16):
            self._enqueue()
        self.change(20)

    def _start_workflows(self) -> None:
        app = rota.App(self.store)
        child = app.task(name="child", queue="b")(lambda: 1)

        @app.task(name="parent", queue="a")
        def parent(ending: str) -> None:
            job = rota.current_job()
            job.gather("all", [child.item(), child.using(delay=HOUR if ending == "gather" else 0).item()])
            if ending == "fail":
                raise rota.Fail("declined")
            job.sleep("nap", HOUR)

        for ending in ("gather", "fail", "sleep"):
            parent.enqueue(ending)
        app.drain(raises=False)

    def jobs(self) -> Jobs:
        found = [job for name in (*QUEUES, MOVED) for job in self.store.queue(name).jobs(limit=1_000)]
        return {job.id: job for job in found if job.name != WAKE_TASK}

    def change(self, count: int) -> None:
        for _ in range(count):
            self.rng.choice([self._enqueue, self._claim, self._claim, self._settle, self._settle, self._die_again])()
        for name in QUEUES:
            self.store.queue(name).sweep_expired()  # Or a purge would be the one to delete what workflows left behind.

    def _enqueue(self) -> None:
        pick = self.rng.choice
        options = {"name": pick("xy"), "group": pick([None, "g", "h"]), "delay": pick([0, 0, 0, HOUR])}
        options |= {"headers": pick([None, {"via": "api"}, {"via": "web"}]), "unique_key": pick([None, None, "k"])}
        self.clock.advance(0.001)
        self.store.queue(pick(QUEUES)).enqueue(
            {"n": pick([1, 1, "1", 2, True])}, keep_done=HOUR, max_attempts=9, **options
        )

    def _claim(self) -> None:
        self.running += self.store.queue(self.rng.choice(QUEUES)).claim_batch("w", 2, visibility=HOUR)

    def _settle(self) -> None:
        for job in [self.running.pop(0) for _ in self.running[:2]]:
            error = self.rng.choice(ERRORS)
            self.rng.choice([job.ack, lambda: job.fail(error), lambda: job.retry(error, delay=HOUR)])()  # noqa: B023

    def _die_again(self) -> None:
        queue = self.store.queue(self.rng.choice(QUEUES))
        self.clock.advance(0.001)
        if ids := [job.id for job in queue.dead_letters() if job.name != "parent"]:
            queue.redrive([self.rng.choice(ids)])
            for job in queue.claim_batch("w", 3):
                job.fail(self.rng.choice(ERRORS))


def random_case(world: World, jobs: Jobs) -> Case:
    rng, now = world.rng, world.store.now()
    action, queue = (
        rng.choice(["purge", "purge", "redrive", "run-now", "cancel", "update", "update"]),
        rng.choice(QUEUES),
    )
    rules: list[Callable[[JobRecord], bool]] = [lambda job: job.queue == queue]
    if action == "redrive":
        rules.append(lambda job: job.state == "dead")
    elif action == "run-now":
        rules.append(lambda job: job.state == "pending" and job.run_at > now and not is_suspended(job))
    elif action == "cancel":
        rules.append(lambda job: job.state in ("pending", "processing"))
    changes: dict[str, Any] = {}
    if action == "update":
        changes = rng.choice([{"priority": rng.randrange(1, 10**6)}, {"move_to": MOVED}])
        rules.append(lambda job: job.state in ("pending", "dead"))
        holders = {world.store.queue(name).find_key("k") for name in QUEUES}
        rules.append(lambda job: "priority" in changes or (can_move(job) and job.id not in holders))
    change = "".join(f" --{name.replace('_', '-')} {value}" for name, value in changes.items())

    def selects(job: JobRecord) -> bool:
        return all(rule(job) for rule in rules)

    if rng.random() < (0.5 if action == "cancel" else 0.2):
        # Cancelling a workflow need not change its record, so `test_actions.py` covers that.
        known = [job.id for job in jobs.values() if action != "cancel" or job.name != "parent"]
        ids = rng.sample([*known, 10**9], min(len(known) + 1, 9))
        rules.append(lambda job: job.id in ids)
        command = f"{action} {queue} {' '.join(map(str, ids))}{change}"
        return Case(Request(command, action, {"queue": queue, "id": ids, **changes}), selects, is_bulk=False)

    states = {"purge": [None, "pending", "processing", "done", "dead"], "run-now": ["scheduled", "retrying"]}
    states |= {"cancel": ["pending", "processing"], "update": ["pending", "dead"]}
    state, group = rng.choice(states.get(action, ["dead"])), rng.choice([None, None, "g"])
    error = rng.choice([None, "declined"]) if state in ("dead", "retrying") and not changes else None
    rules.append(lambda job: group in (None, job.group) and (error is None or error in (job.last_error or "")))
    if action == "run-now":
        rules.append(lambda job: bool(job.attempts) == (state == "retrying"))
    else:
        rules.append(lambda job: state in (None, job.state))
    if state == "done":
        rules.append(lambda job: job.parent is None or jobs.get(job.parent[1], job).state == "done")
    filters = {name: value for name, value in {"state": state, "group": group, "error": error}.items() if value}
    if action == "cancel":
        filters["name"] = "x"
        rules.append(lambda job: job.name == "x")
    if state is not None and rng.random() < 0.6:
        field, value, rule = random_filter(rng, jobs, has_times=state != "retrying")
        filters[field] = value
        rules.append(rule)
    options = " ".join(f"--{name} {value}" for name, value in filters.items()).replace("--from", "--since")
    command = f"{action} {queue} {options.replace('--state dead', '--all') if action == 'redrive' else options}"
    fields = {"queue": queue, "all": 1, "as_of": now, **filters, **changes}
    return Case(Request(command + change, action, fields), selects, is_bulk=True)


def can_move(job: JobRecord) -> bool:
    """Workflows and their children stay."""
    return job.name not in ("parent", "child")


def random_filter(rng: random.Random, jobs: Jobs, *, has_times: bool) -> tuple[str, str, Callable[[JobRecord], bool]]:
    """Return one of the filters that engines do not apply: the dashboard's field, its value, and its meaning."""
    at = rng.choice([job.died_at or job.enqueued_at for job in jobs.values()] or [0.0])
    text = datetime.fromtimestamp(at, UTC).isoformat()
    filters: list[tuple[str, str, Callable[[JobRecord], bool]]] = [
        ("arg", "n=1", lambda job: str(job.payload.get("n")) == "1"),
        ("header", "via=api", lambda job: job.headers.get("via") == "api"),
        ("key", "k", lambda job: job.unique_key == "k"),
        ("from", text, lambda job: (job.died_at or job.enqueued_at) >= at),
        ("until", text, lambda job: (job.died_at or job.enqueued_at) < at),
    ]
    return rng.choice(filters if has_times else filters[:3])


def is_suspended(job: JobRecord) -> bool:
    return job.name == "parent" and not job.attempts


def version(job: JobRecord | None) -> object:
    """Return what an action can change about a job. A parent is also woken when its last child is deleted."""
    return job and (job.queue, job.state, job.attempts, job.died_at, job.priority, is_suspended(job) or job.run_at)


@pytest.mark.parametrize(("engine", "seed"), spread_over_engines(range(5, 14)))
def test_an_action_does_what_it_says(store: rota.Store, clock: ManualClock, operator: Operator, seed: int) -> None:
    world, changes = World(store, clock, random.Random(seed)), 0
    for _ in range(ROUNDS):
        changes += check_action(world, operator)
        store.queue(MOVED).purge()
        world.change(4)
    assert changes


def check_action(world: World, operator: Operator) -> int:
    """Check one action, and return the number of jobs that it changed."""
    shown = before = world.jobs()
    case, last_entries = random_case(world, shown), world.store.audit_log(limit=1)

    def meanwhile() -> None:
        nonlocal before
        world.change(20)
        before = world.jobs()

    report = operator(case.request, meanwhile)
    after, context = world.jobs(), (case.request, report)

    planned = {job.id for job in shown.values() if case.selects(job)}
    children = {job.id for job in shown.values() if job.parent and job.parent[1] in planned}
    touched = {job_id for job_id in before.keys() | after if version(before.get(job_id)) != version(after.get(job_id))}
    if report.confirmation and case.is_bulk and planned:
        assert re.search(
            rf"(?i)(delete|retry|make|cancel|update|move) {len(planned)} (\w+ )?job", report.confirmation
        ), context
    assert touched <= planned | (children if case.request.action in ("purge", "redrive") else set()), context
    assert touched >= {job_id for job_id in planned if shown[job_id] == before.get(job_id)}, context
    for job_id in touched & planned if case.request.action != "cancel" else ():
        assert (before[job_id].state, before[job_id].died_at) == (shown[job_id].state, shown[job_id].died_at), context

    entries = [entry for entry in world.store.audit_log(limit=2) if not last_entries or entry.id > last_entries[0].id]
    assert [sorted(entry.ids) for entry in entries] == ([sorted(touched)] if touched else []), context
    for entry in entries:
        assert entry.outcome, context
        assert entry.outcome in report.message, context
        assert count_claimed(entry.outcome) == len(touched), context
    return len(touched)


def count_claimed(message: str) -> int:
    """Return how many jobs a message says were changed."""
    named = re.match(r"\w+ jobs? ([\d, ]+)", message)
    counted = re.findall(r"(?:^\w+|Also \w+) (\d+) ", message)
    return (len(named[1].split(",")) if named else 0) + sum(map(int, counted))


@pytest.mark.parametrize(("engine", "seed"), spread_over_engines(range(1, 5)))
def test_claims_obey_what_an_operator_has_set(store: rota.Store, operator: Operator, seed: int) -> None:
    """Contract: L13, R7, W4."""
    rng, queue = random.Random(seed), store.queue("a", max_running_per_group=2)
    queue.enqueue_many([rota.JobSpec(n, group=group) for n in range(4) for group in "gh"])
    limits, is_paused = {"g": 2, "h": 2}, False
    for action in rng.sample(["pause", "resume", "configure", "configure"] * 2, 8):
        entries, is_change = len(store.audit_log()), action == "configure" or is_paused != (action == "pause")
        if action == "configure":
            group, limit = rng.choice("gh"), rng.choice([1, 3, "default"])
            fields = {"queue": "a", "group": group, "max_running": limit}
            request = Request(f"configure a --group {group} --max-running {limit}", action, fields)
            limits[group] = 2 if limit == "default" else limit
        else:
            request, is_paused = Request(f"{action} --all", action, {"all": 1}), action == "pause"

        report = operator(request)

        jobs = queue.claim_batch("w", 9)
        assert Counter(job.group for job in jobs) == ({} if is_paused else limits), (request, report)
        assert len(store.audit_log()) == entries + is_change, (request, report)
        assert not is_change or store.audit_log()[0].command == f"rota {request.command}"
        for job in jobs:
            job.release()

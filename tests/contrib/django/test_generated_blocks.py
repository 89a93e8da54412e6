"""In random nested `atomic` blocks, the store ends up with exactly the writes of the blocks that committed.

The oracle is a stack of lists, one for each open block. A block hands its effects to its parent when it ends normally,
and drops them otherwise. A read must agree with the effects on the stack, or with a separate store, refuse exactly if
it names something that they change. Contract: X4.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, NamedTuple

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

import rota

from .project import Project
from .stores import SEPARATE_SERVERS, STORES, project_with

TRANSACTIONS = 30
MAX_DEPTH = 4
KEYS = ("a", "b", "c")
KEYED_WRITES = ("replace", "cancel", "update", "put schedule", "delete schedule")
WRITES = ("task", "django task", "enqueue", "publish", "async publish", "signal", *KEYED_WRITES)
HOOKS = ("hook", "failing hook")


class Effect(NamedTuple):
    kind: str
    number: int
    key: str | None = None


class Abort(Exception):
    """Rolls a block back."""


class HookError(Exception):
    """Raised by one of the application's commit hooks."""


class Program:
    """Runs random transactions, and keeps track of what they must have stored."""

    def __init__(self, site: Project, rng: random.Random, store: str) -> None:
        self.site, self.rng, self.store = site, rng, store
        self.is_separate = store.startswith("separate")
        self.has_tried_write = False
        self.task = site.app.task(lambda number: None, name="note")
        self.recipient = self.task.using(queue="mails").enqueue(-1)
        self.events, self.inbox = site.store.transport("events"), site.store.queue("inbox")
        self.inbox.enqueue("holder", unique_key="taken", delay=3600)
        self.reminders = site.store.queue("reminders")
        self.holders: dict[str, int | None] = {}
        self.ids: dict[int, int] = {}
        self.numbers = itertools.count()
        self.blocks: list[list[Effect]] = []
        self.committed: list[Effect] = []
        self.hooks_run: list[int] = []
        self.claimed: list[int] = []
        self.jobs: list[Any] = []

    def run_transaction(self) -> None:
        self.inbox.enqueue_many([next(self.numbers) for _ in range(2)])
        self.jobs = self.inbox.claim_batch(n=2)
        self.claimed += [job.payload for job in self.jobs]
        self.holders = {key: self.reminders.find_key(key) for key in KEYS}
        self.blocks, self.hooks_run, self.has_tried_write, raised = [[]], [], False, None
        try:
            self.run_block()
        except (HookError, rota.DuplicateJob) as error:
            raised = type(error)
        (effects,) = self.blocks
        self.committed += effects

        errors = {"failing hook": HookError} | ({"duplicate": rota.DuplicateJob} if self.is_separate else {})
        assert raised is next((errors[kind] for kind, *_ in effects if kind in errors), None), effects
        until_failure = itertools.takewhile(lambda effect: effect.kind != "failing hook", effects)
        assert self.hooks_run == [number for kind, number, _ in until_failure if kind == "hook"], effects

    def run_block(self) -> None:
        ending = self.rng.choice(["commit", "commit", "commit", "raise", "set_rollback"])
        with suppress(Abort), transaction.atomic(using=self.site.alias):
            effects = self.run_body()
            if ending == "commit":
                self.blocks[-1] += effects
            elif ending == "raise":
                raise Abort
            else:
                transaction.set_rollback(True, using=self.site.alias)

    def run_savepoint(self) -> None:
        savepoint = self.site.connection.savepoint()
        effects = self.run_body()
        if self.rng.random() < 0.5:
            transaction.savepoint_commit(savepoint, using=self.site.alias)
            self.blocks[-1] += effects
        else:
            transaction.savepoint_rollback(savepoint, using=self.site.alias)
            self.blocks[-1] += [effect for effect in effects if effect.kind in HOOKS]  # Django keeps those.

    def run_body(self) -> list[Effect]:
        self.blocks.append([])
        for _ in range(self.rng.randint(1, 6)):
            if len(self.blocks) <= MAX_DEPTH and self.rng.random() < 0.2:
                self.rng.choice([self.run_block, self.run_savepoint])()
            else:
                self.act(self.rng.choice([*WRITES, *HOOKS, "replace", "replace", "ack", "ack", "duplicate"]))
            if self.rng.random() < 0.5:
                self.read(self.rng.choice(KEYS))
        return self.blocks.pop()

    def act(self, kind: str) -> None:
        if kind == "ack":
            self.ack()
            return
        number, key = next(self.numbers), self.rng.choice(KEYS)
        match kind:
            case "replace":
                self.reminders.enqueue(number, group=key, unique_key=key, on_conflict="replace")
            case "cancel" | "update":
                if not self.change_reminder(kind, key, number):
                    return
            case "put schedule":
                self.site.store.schedules.put(key, "@daily", rota.JobSpec(number, queue="reports"))
            case "delete schedule":
                self.site.store.schedules.delete(key)
            case "enqueue":
                self.ids[number] = self.site.store.queue().enqueue({"number": number})
                is_proxy = self.is_separate and bool(self.uncommitted("task", "django task"))
                assert isinstance(self.ids[number], int) != is_proxy
            case "task":
                self.task.enqueue(number)
            case "django task":
                self.site.jobs.add.enqueue(number)
            case "publish":
                self.ids[number] = self.events.publish("group", number)
                assert type(self.ids[number]) is int
            case "async publish":
                async_to_sync(self.site.store.as_async().transport("events").publish)("group", number)
            case "signal" if number % 2:
                self.recipient.send(rota.Signal(str(number), int), number)
            case "signal":
                self.site.store.queue("mails").signal(self.recipient.id, str(number), number)
            case "hook":
                self.site.connection.on_commit(partial(self.hooks_run.append, number))
            case "failing hook":
                self.site.connection.on_commit(fail)
            case "duplicate":
                with nullcontext() if self.is_separate else pytest.raises(rota.DuplicateJob):
                    self.inbox.enqueue(number, unique_key="taken", on_conflict="raise")
        self.blocks[-1].append(Effect(kind, number, key))
        self.has_tried_write |= kind in (*WRITES, "duplicate")

    def uncommitted(self, *kinds: str, key: str | None = None) -> list[Effect]:
        return [each for block in self.blocks for each in block if each.kind in kinds and key in (None, each.key)]

    def change_reminder(self, kind: str, key: str, number: int) -> bool:
        """Cancel or update the holder of a key, and return whether that became part of the block."""
        is_changed = bool(self.uncommitted("replace", "cancel", "update", key=key))
        if self.is_separate and is_changed:
            if holder := self.holders[key]:
                with pytest.raises(rota.TransactionError):
                    self.reminders.update([holder], payload=number)
            return False
        # An update of a job that the block has not changed would be immediate.
        if (holder := self.reminders.find_key(key)) is None or (kind == "update" and not is_changed):
            return False
        self.reminders.cancel(holder) if kind == "cancel" else self.reminders.update([holder], payload=number)
        return True

    def read(self, key: str) -> None:
        store, queue = self.site.store, self.reminders
        changes = self.uncommitted("replace", "cancel", "update")
        own = [effect for effect in changes if effect.key == key]
        committed, current = reminders(self.committed), reminders(self.committed + changes)

        def check(call: Callable[[], object], expected: object, is_changed: object) -> None:
            if self.is_separate and is_changed:
                with pytest.raises(rota.TransactionError):
                    call()
            else:
                assert call() == expected

        def payload(job: rota.JobRecord | None) -> object:
            return job and job.payload

        check(lambda: (holder := queue.find_key(key)) and payload(queue.get_job(holder)), current.get(key), own)
        check(lambda: bool(async_to_sync(store.as_async().queue(queue.name).find_key)(key)), key in current, own)
        check(lambda: [job.payload for job in queue.jobs(group=key)], [current[key]] if key in current else [], own)
        if (holder := self.holders[key]) is not None:
            expected = None if any(effect.kind == "cancel" for effect in own) else current[key]
            check(lambda: payload(queue.get_job(holder)), expected, own)
            check(lambda: payload(store.get_job(holder)), expected, own)
        assert {job.group: job.payload for job in queue.jobs()} == (committed if self.is_separate else current)
        assert queue.stats().pending == len(committed)
        for effect in self.uncommitted("publish")[-1:]:
            with pytest.raises(rota.TransactionError):
                store.get_job(self.ids[effect.number])
        if self.uncommitted("replace", key=key):
            with pytest.raises(rota.TransactionError):
                store.erase_group(key)
        if self.is_separate and changes:
            with pytest.raises(rota.TransactionError):
                queue.update(where=rota.JobFilter(group=key), priority=1)
        if changes:
            with pytest.raises(rota.TransactionError):
                queue.purge()
        own = self.uncommitted("put schedule", "delete schedule", key=key)
        expected = schedules(self.committed + own).get(key)
        check(lambda: (schedule := store.schedules.get(key)) and schedule.item.payload, expected, own)
        check(lambda: bool(store.schedules.next(key)), expected is not None, own)

    def ack(self) -> None:
        has_write = bool(self.uncommitted(*WRITES, "duplicate"))
        # A write that was rolled back to a savepoint still holds SQLite's lock, which an immediate ack needs.
        is_locked = self.store == "sqlite" and self.has_tried_write
        if self.jobs and (has_write or not is_locked):
            job = self.jobs.pop()
            job.ack()
            (self.blocks[-1] if has_write else self.committed).append(Effect("ack", job.payload))

    def check_store(self) -> None:
        def expected(*kinds: str) -> list[int]:
            return [number for kind, number, _ in self.committed if kind in kinds]

        def stored(queue: str) -> list[Any]:
            return [job.payload for job in self.site.store.queue(queue).jobs(limit=10_000)]

        tasks = [payload["args"][0] if "args" in payload else payload["number"] for payload in stored("default")]
        assert tasks == expected("task", "django task", "enqueue")
        assert stored("events") == expected("publish", "async publish")
        assert set(stored("inbox")) == {"holder", *self.claimed} - set(expected("ack"))
        steps = self.site.store.queue("mails").steps(self.recipient.id)
        assert sorted(step.value for step in steps) == expected("signal")
        assert {job.group: job.payload for job in self.reminders.jobs()} == reminders(self.committed)
        assert {each.name: each.item.payload for each in self.site.store.schedules.list()} == schedules(self.committed)
        for number in set(expected("enqueue", "publish")) & self.ids.keys():
            assert self.site.store.get_job(self.ids.pop(number)).payload in (number, {"number": number})


def reminders(effects: list[Effect]) -> dict[str | None, int]:
    return latest(effects, writes=("replace", "update"), deletion="cancel")


def schedules(effects: list[Effect]) -> dict[str | None, int]:
    return latest(effects, writes=("put schedule",), deletion="delete schedule")


def latest(effects: list[Effect], writes: tuple[str, ...], deletion: str) -> dict[str | None, int]:
    last = {effect.key: effect for effect in effects if effect.kind in (*writes, deletion)}
    return {key: effect.number for key, effect in last.items() if effect.kind != deletion}


def fail() -> None:
    raise HookError


@pytest.mark.parametrize("store", [*STORES, *(pytest.param(each, marks=pytest.mark.long) for each in SEPARATE_SERVERS)])
def test_the_store_has_exactly_the_writes_of_committed_blocks(
    store: str, seed: str, request: pytest.FixtureRequest
) -> None:
    with project_with(store, request) as site:
        program = Program(site, random.Random(seed), store)
        for _ in range(TRANSACTIONS):
            program.run_transaction()
            program.check_store()
        assert {effect.kind for effect in program.committed} >= {*WRITES, *HOOKS, "ack"} - {"update"}

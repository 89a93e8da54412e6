"""In random nested `atomic` blocks, the store ends up with exactly the writes of the blocks that committed.

The oracle is a stack of lists, one for each open block. A block hands its effects to its parent when it ends normally,
and drops them otherwise. Contract: X4.
"""

from __future__ import annotations

import itertools
import random
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, NamedTuple

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

import rota

from .project import Project
from .stores import STORES, project_with

TRANSACTIONS = 60
MAX_DEPTH = 4
WRITES = ("task", "django task", "publish", "async publish", "signal")
NUMBER = rota.Signal("number", int)


class Effect(NamedTuple):
    kind: str
    number: int


class Abort(Exception):
    """Rolls a block back."""


class HookError(Exception):
    """Raised by one of the application's commit hooks."""


class Program:
    """Runs random transactions, and keeps track of what they must have stored."""

    def __init__(self, site: Project, rng: random.Random, store: str) -> None:
        self.site, self.rng, self.store = site, rng, store
        self.is_separate = store == "separate"
        self.has_tried_write = False
        self.task = site.app.task(lambda number: None, name="note")
        self.recipient = self.task.using(queue="mails").enqueue(-1)
        self.events, self.inbox = site.store.transport("events"), site.store.queue("inbox")
        self.inbox.enqueue("holder", unique_key="taken", delay=3600)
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
        self.blocks, self.hooks_run, self.has_tried_write, raised = [[]], [], False, None
        try:
            self.run_block()
        except (HookError, rota.DuplicateJob) as error:
            raised = type(error)
        (effects,) = self.blocks
        self.committed += effects

        errors = {"failing hook": HookError} | ({"duplicate": rota.DuplicateJob} if self.is_separate else {})
        assert raised is next((errors[kind] for kind, _ in effects if kind in errors), None), effects
        until_failure = itertools.takewhile(lambda effect: effect.kind != "failing hook", effects)
        assert self.hooks_run == [number for kind, number in until_failure if kind == "hook"], effects

    def run_block(self) -> None:
        ending = self.rng.choice(["commit", "commit", "commit", "raise", "set_rollback"])
        with suppress(Abort), transaction.atomic(using=self.site.alias):
            self.blocks.append([])
            for _ in range(self.rng.randint(1, 5)):
                if len(self.blocks) <= MAX_DEPTH and self.rng.random() < 0.25:
                    self.run_block()
                else:
                    self.act(self.rng.choice([*WRITES, "ack", "ack", "hook", "failing hook", "duplicate"]))
            effects = self.blocks.pop()
            if ending == "commit":
                self.blocks[-1] += effects
            elif ending == "raise":
                raise Abort
            else:
                transaction.set_rollback(True, using=self.site.alias)

    def act(self, kind: str) -> None:
        if kind == "ack":
            self.ack()
            return
        number = next(self.numbers)
        match kind:
            case "task":
                self.task.enqueue(number)
            case "django task":
                self.site.jobs.add.enqueue(number)
            case "publish":
                self.events.publish("group", number)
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
        self.blocks[-1].append(Effect(kind, number))
        self.has_tried_write |= kind in (*WRITES, "duplicate")

    def ack(self) -> None:
        has_write = any(kind in (*WRITES, "duplicate") for block in self.blocks for kind, _ in block)
        # A write that was rolled back to a savepoint still holds SQLite's lock, which an immediate ack needs.
        is_locked = self.store == "sqlite" and self.has_tried_write
        if self.jobs and (has_write or not is_locked):
            job = self.jobs.pop()
            job.ack()
            (self.blocks[-1] if has_write else self.committed).append(Effect("ack", job.payload))

    def check_store(self) -> None:
        def expected(*kinds: str) -> list[int]:
            return [number for kind, number in self.committed if kind in kinds]

        def stored(queue: str) -> list[Any]:
            return [job.payload for job in self.site.store.queue(queue).jobs(limit=10_000)]

        tasks = [payload["args"][0] if "args" in payload else payload["number"] for payload in stored("default")]
        assert tasks == expected("task", "django task")
        assert stored("events") == expected("publish", "async publish")
        assert set(stored("inbox")) == {"holder", *self.claimed} - set(expected("ack"))
        steps = self.site.store.queue("mails").steps(self.recipient.id)
        assert sorted(step.value for step in steps) == expected("signal")


def fail() -> None:
    raise HookError


@pytest.mark.parametrize("store", STORES)
def test_the_store_has_exactly_the_writes_of_committed_blocks(
    store: str, seed: str, request: pytest.FixtureRequest
) -> None:
    with project_with(store, request) as site:
        program = Program(site, random.Random(seed), store)
        for _ in range(TRANSACTIONS):
            program.run_transaction()
            program.check_store()
        assert {kind for kind, _ in program.committed} >= {*WRITES, "ack", "hook", "failing hook"}

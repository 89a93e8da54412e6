"""One side of a comparison: a queue that is called with numbers of the trace instead of ids."""

from __future__ import annotations

import json
import re
from typing import Any

from rota.core.models import Claim, GroupRow, JobFilter, JobOptions, JobRow, NewJob, Pause, Position, Settlement
from rota.engines.protocol import EngineTransaction, QueueEngine

STAMP = JobOptions(visibility=10, max_attempts=3, backoff=1, keep_done=0, keep_dead=None)
UNKNOWN_ID = 0
ALL = JobFilter()


class Difference(AssertionError):
    """The engine and the model disagree."""


class Clock:
    """The time of both sides in microseconds. Traces count from their start, so that it never goes back."""

    def __init__(self) -> None:
        self.start = self.time = 1_000_000_000_000_000

    def __call__(self) -> int:
        return self.time

    def begin(self) -> None:
        self.start = self.time = self.time + 1_000_000_000


class Side:
    """The engine or the model, with numbers of the trace instead of ids in all arguments and results."""

    def __init__(self, clock: Clock, *handles: QueueEngine) -> None:
        self.clock = clock
        self.handles = handles
        self.transaction: EngineTransaction | None = None
        self.calls = 0
        self.ids: dict[int, int] = {}
        self.numbers: dict[int, int] = {}
        self.claims: dict[int, list[Claim]] = {}
        self.newest = 0
        # The first write stores the options of the first handle, and the others inherit them (L9).
        handles[0].cancel(handles[0].enqueue(self.new_job(0, group="first")))

    @property
    def queue(self) -> QueueEngine:
        """Return the handles in turn. During a transaction, their operations belong to it."""
        self.calls += 1
        handle = self.handles[self.calls % len(self.handles)]
        return handle if self.transaction is None else self.transaction.queue(handle)

    # -- Numbers instead of ids ----------------------------------------------------------------------------------------

    def learn(self, job: int, stored: int) -> int:
        """Note the id of a job, and return the number of the job that has this id, with the sign of ``stored``."""
        id = abs(stored)
        if id not in self.numbers:
            self.check_new([id])
            self.numbers[id] = job
        self.ids[job] = id
        return self.numbers[id] if stored > 0 else -self.numbers[id]

    def check_new(self, drawn: list[int]) -> None:
        """Ids and tokens come from one counter that never goes back (C10)."""
        if min(drawn, default=self.newest + 1) <= self.newest or len(set(drawn)) < len(drawn):
            raise Difference(f"the ids or tokens {drawn} are not new: {self.newest} was drawn before")
        self.newest = max(drawn, default=self.newest)

    def found(self, job: int) -> int:
        return self.ids.get(job, UNKNOWN_ID)

    def new_job(self, job: int, **values: Any) -> NewJob:
        stamp = {name: values.pop(name) for name in JobOptions._fields if name in values}
        if "run_at" in values:
            values["run_at"] += self.clock.start
        return NewJob(payload=f'"payload {job}"', stamp=STAMP._replace(**stamp), **values)

    def row(self, row: JobRow) -> JobRow:
        return row._replace(id=self.numbers[row.id], failures=json.loads(row.failures or "[]"))

    def suspension(self, suspension: Pause | None) -> Pause | None:
        """Leave out the id in a reason like "job 17 died: failed". If two jobs die in one call, it may be either."""
        if suspension is None or suspension.reason is None:
            return suspension
        return suspension._replace(reason=re.sub(r"^job \d+ died", "a job died", suspension.reason))

    def group(self, row: GroupRow) -> GroupRow:
        return row._replace(suspension=self.suspension(row.suspension), last_claimed_at=None, held_back=None)

    # -- The calls of a trace ------------------------------------------------------------------------------------------

    def enqueue(self, job: int, **values: Any) -> int:
        return self.learn(job, self.queue.enqueue(self.new_job(job, **values)))

    def enqueue_many(self, *jobs: dict[str, Any]) -> list[int]:
        ids = self.queue.enqueue_many([self.new_job(**values) for values in jobs])
        return [self.learn(values["job"], id) for values, id in zip(jobs, ids, strict=True)]

    def claim(
        self, worker_id: str, n: int = 1, visibility: int | None = None, min_priority: int | None = None
    ) -> list[Claim]:
        claims = self.queue.claim(worker_id, n, visibility, min_priority)
        self.check_new([claim.token for claim in claims])
        for claim in claims:
            self.claims.setdefault(self.numbers[claim.id], []).append(claim)
        return [claim._replace(id=self.numbers[claim.id], token=0) for claim in claims]

    def claim_of(self, job: int, claim: int = -1) -> Claim | None:
        """Return the newest claim of a job, or an earlier one."""
        claims = self.claims.get(job, [])
        return claims[claim] if len(claims) >= -claim else None

    def settle(self, *endings: dict[str, Any], strict: bool = False) -> list[bool]:
        settlements = []
        for ending in endings:
            values = dict(ending)
            claim = self.claim_of(values.pop("job"), values.pop("claim", -1))
            if claim is not None:
                settlements.append(Settlement(claim, **values))
        if settlements and all(settlement == Settlement(settlement.claim, "ack") for settlement in settlements):
            claims = [settlement.claim for settlement in settlements]
            if len(claims) == 1 and not strict:
                return [self.queue.ack(claims[0])]
            return self.queue.ack_many(claims, strict=strict)
        return self.queue.settle(settlements, strict=strict) if settlements else []

    def ack_ids(self, worker_id: str, *jobs: int, strict: bool = False) -> int:
        return self.queue.ack_ids([self.found(job) for job in jobs], worker_id, strict=strict)

    def heartbeat(self, *jobs: int, claim: int = -1, extend: int | None = None) -> list[int | None]:
        claims = [found for job in jobs if (found := self.claim_of(job, claim))]
        return self.queue.heartbeat(claims, extend) if claims else []

    def cancel(self, job: int) -> bool:
        return self.queue.cancel(self.found(job))

    def run_now(self, job: int) -> bool:
        return self.queue.run_now(self.found(job))

    def pause(self, group: str | None = None, reason: str | None = None, until: int | None = None) -> bool:
        return self.queue.pause(group, reason, None if until is None else self.clock.start + until)

    def resume(self, group: str | None = None) -> bool:
        return self.queue.resume(group)

    def sweep(self) -> int:
        return self.queue.sweep()

    def redrive(self, *jobs: int, position: Position = "original") -> list[Any]:
        rows = self.queue.redrive(sorted(self.found(job) for job in jobs), position)
        numbers = [self.learn(self.numbers[row.old_id], row.id) for row in rows]
        return [(number, row.group, row.group_paused) for number, row in zip(numbers, rows, strict=True)]

    def purge(self, **selected: Any) -> int:
        return self.queue.purge(JobFilter(**selected))

    def configure(self, **changes: Any) -> None:
        self.handles[-1].configure(changes)

    def look(self) -> dict[str, Any]:
        """Return the state of the whole queue."""
        some = max(self.numbers, default=UNKNOWN_ID)
        row = self.queue.get(some)
        stats = self.queue.stats()
        return {
            "jobs": [self.row(row) for row in self.queue.jobs(ALL, 1000, None)],
            "get": None if row is None else self.row(row),
            "groups": [self.group(group) for group in self.queue.groups(1000, None)],
            "suspension": self.suspension(stats.suspension),
            "stats": stats[: stats._fields.index("next_due_at")],
            "now": stats.now,
        }

    def find(self, limit: int, after: int | None = None, **selected: Any) -> tuple[list[JobRow], list[GroupRow]]:
        """Return a page of jobs and a page of groups."""
        jobs = self.queue.jobs(JobFilter(**selected), limit, None if after is None else self.found(after))
        groups = self.queue.groups(limit, selected.get("group"))
        return [self.row(row) for row in jobs], [self.group(row) for row in groups]

    def peek(self, n: int) -> list[JobRow]:
        return [self.row(row) for row in self.queue.peek(n)]

"""Changes that are decided now and made later, all at once (X1, X2)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from rota.core.models import Claim
from rota.engines.memory.jobs import Job
from rota.engines.memory.line import Line


class JobLock(NamedTuple):
    """A job that an open transaction has locked, as the transaction sees it."""

    owner: Changes
    claim: Claim | None = None
    """The claim, as long as the transaction has not settled it."""
    has_ended: bool = False


class ReservedKey(NamedTuple):
    """The key of a job that an open transaction enqueues."""

    owner: Changes
    job: Job


class Changes:
    """The changes of a transaction, and what it has locked until it ends."""

    def __init__(self) -> None:
        self.steps: list[tuple[Any, ...]] = []
        """The calls that make the changes."""
        self.locks: list[tuple[Any, ...]] = []
        """The calls that free what is locked."""
        self.lines: dict[str, Line] = {}

    def size(self) -> tuple[int, int]:
        """Return how many changes and locks there are. ``cut`` goes back to that."""
        return len(self.steps), len(self.locks)

    def begin(self, line: Line) -> tuple[int, int]:
        """Begin an operation that adds changes, and return the present size. If it is interrupted, it is cut back."""
        self.lines[line.name] = line
        size = self.size()
        line.undo.note(self.cut, line.latest, *size)
        return size

    def add(self, step: Callable[..., object], *arguments: Any) -> None:
        """Add a change."""
        self.steps.append((step, *arguments))

    def lock(self, line: Line, now: int, job: Job, claim: Claim | None = None, *, has_ended: bool = False) -> None:
        """Keep others away from a job until the end of the transaction."""
        self.locks.append((restore_lock, line, job, line.locked.get(job.id)))
        line.locked[job.id] = JobLock(self, claim, has_ended)
        job.is_special = True
        line.take_out(job)
        line.place(job, now)

    def reserve(self, line: Line, key: str, job: Job) -> None:
        """Keep a key for a new job."""
        self.locks.append((restore_key, line, key, line.keys.reserved.get(key)))
        line.keys.reserved[key] = ReservedKey(self, job)

    def cut(self, now: int, steps: int, locks: int) -> None:
        """Forget the newest changes, so that only so many are left."""
        del self.steps[steps:]
        while len(self.locks) > locks:
            free, *arguments = self.locks[-1]
            free(now, *arguments)
            self.locks.pop()

    def make(self, now: int) -> None:
        """Free what is locked and make all changes."""
        steps = self.steps
        self.steps = []
        self.cut(now, 0, 0)
        for step, *arguments in steps:
            step(*arguments)


def restore_lock(now: int, line: Line, job: Job, before: JobLock | None) -> None:
    if before is None:
        line.locked.pop(job.id, None)
    else:
        line.locked[job.id] = before
    if job.id in line.jobs:
        line.take_out(job)
        line.place(job, now)


def restore_key(now: int, line: Line, key: str, before: ReservedKey | None) -> None:
    if before is None:
        line.keys.reserved.pop(key, None)
    else:
        line.keys.reserved[key] = before

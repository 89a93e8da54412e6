"""The keys of one queue (Q15)."""

from __future__ import annotations

from typing import Any, NamedTuple

from rota.core import rules
from rota.engines.memory.jobs import Job
from rota.engines.memory.sorting import Sorted
from rota.engines.memory.undoing import Undo


class TakenKey(NamedTuple):
    """Which job has a key, and until when even if it ends earlier."""

    job: int
    until: int | None


class Keys:
    """Which job has which key."""

    def __init__(self, jobs: dict[int, Job], locked: dict[int, Any], undo: Undo) -> None:
        self._jobs = jobs
        self._locked = locked
        self._undo = undo
        self.taken: dict[str, TakenKey] = {}
        self.reserved: dict[str, Any] = {}
        """Keys of jobs that open transactions enqueue."""
        self._ending: Sorted[tuple[int, str]] = Sorted()

    def holder(self, key: str, now: int) -> int | None:
        """Return the job that has the key, which may have ended.

        A job that no claim can get any more counts as ended.
        """
        taken = self.taken.get(key)
        if taken is None:
            return None
        job = self._jobs.get(taken.job)
        is_live = job is not None and not rules.is_expired(job.expires_at, now)
        if job is not None and job.is_exhausted() and not job.is_held(now) and job.id not in self._locked:
            is_live = False
        return taken.job if is_live or (taken.until is not None and taken.until > now) else None

    def take(self, job: Job, now: int) -> None:
        """Give a free key to its job."""
        if job.key is not None:
            self.clean(now, 2)
            self._undo.note_item(self.taken, job.key)
            self.taken[job.key] = TakenKey(job.id, job.key_until)

    def free(self, job: Job) -> None:
        """Free the key of a job."""
        if job.key is not None and self._has(job):
            self._undo.note_item(self.taken, job.key)
            del self.taken[job.key]

    def end(self, job: Job, now: int) -> None:
        """Free the key of a job that has ended, now or when its time is over."""
        if job.key is None or not self._has(job):
            return
        if job.key_until is None or job.key_until <= now:
            self.free(job)
        else:
            self._ending.add((job.key_until, job.key))

    def clean(self, now: int, limit: int) -> None:
        """Free keys of ended jobs whose time is over."""
        for _ in range(limit):
            first = self._ending.first()
            if first is None or first[0] > now:
                return
            _, key = self._ending.pop()
            taken = self.taken.get(key)
            if taken is not None and taken.job not in self._jobs and taken.until is not None and taken.until <= now:
                self._undo.note_item(self.taken, key)
                del self.taken[key]

    def rebuild(self) -> None:
        """Work out again when the keys of ended jobs will be free."""
        self._ending = Sorted()
        for key, taken in self.taken.items():
            if taken.until is not None and taken.job not in self._jobs:
                self._ending.add((taken.until, key))

    def _has(self, job: Job) -> bool:
        taken = self.taken.get(job.key) if job.key is not None else None
        return taken is not None and taken.job == job.id

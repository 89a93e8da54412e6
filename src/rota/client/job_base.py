"""What ``Job`` and ``AsyncJob`` share: the fields of a claimed job."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from rota.core import rules
from rota.core.models import Claim, Outcome
from rota.core.units import optional_seconds, seconds


class JobBase:
    """A claim: the job, and the right to work on it until ``claim_expires_at``."""

    # Only a heartbeat sets ``_deadline`` and ``_stored_progress``, and only ``progress`` sets ``_progress``.
    __slots__ = ("_claim", "_deadline", "_progress", "_queue", "_stored_progress", "payload")
    _deadline: int
    _progress: str
    _stored_progress: str | None
    _notes_end = False

    def __init__(self, claim: Claim, payload: Any, queue: Any) -> None:
        self._claim = claim
        self._queue = queue
        self.payload = payload

    def _note_end(self, ended_in: Any, outcome: Outcome = "ack") -> None:
        """Called before a call that ends the job, and with ``None`` if it did not. Jobs of a worker keep it."""

    def progress(self, done: float, text: str = "") -> None:
        """Report how much is done, from 0 to 1. The next heartbeat stores it, so this call does no I/O.

        Contract: Q16.
        """
        self._progress = rules.write_progress(done, text)

    @property
    def _new_progress(self) -> str | None:
        """Return the progress that no heartbeat has stored."""
        progress = getattr(self, "_progress", None)
        return None if progress is getattr(self, "_stored_progress", None) else progress

    @property
    def id(self) -> int:
        """The id, which the job keeps for its whole life."""
        return self._claim.id

    @property
    def queue(self) -> str:
        """The name of the queue."""
        name: str = self._queue.name
        return name

    @property
    def group(self) -> str | None:
        """The group of the job."""
        return self._claim.group

    @property
    def name(self) -> str | None:
        """The name that was given to ``enqueue``, such as that of a task."""
        return self._claim.name

    @property
    def headers(self) -> dict[str, str]:
        """A copy of the headers."""
        headers: dict[str, str] = json.loads(self._claim.headers or "{}")
        return headers

    @property
    def priority(self) -> int:
        """Jobs with a higher priority run first."""
        return self._claim.priority

    @property
    def attempts(self) -> int:
        """How many times the job was claimed, with this one and without released ones."""
        return self._claim.attempts

    @property
    def max_attempts(self) -> int | None:
        """How many attempts the job has. ``None``: unlimited."""
        return self._claim.max_attempts

    @property
    def releases(self) -> int:
        """How many times the job was released."""
        return self._claim.releases

    @property
    def run_at(self) -> float:
        """When the job became ready."""
        return seconds(self._claim.run_at)

    @property
    def enqueued_at(self) -> float:
        """When the job was enqueued."""
        return seconds(self._claim.enqueued_at)

    @property
    def expires_at(self) -> float | None:
        """From when on the job is no longer handed out."""
        return optional_seconds(self._claim.expires_at)

    @property
    def worker_id(self) -> str:
        """The worker that claimed the job."""
        return self._claim.worker_id

    @property
    def claimed_at(self) -> float:
        """When the job was claimed."""
        return seconds(self._claim.claimed_at)

    @property
    def claim_expires_at(self) -> float:
        """Until when the claim is valid. A heartbeat changes it."""
        return seconds(getattr(self, "_deadline", self._claim.claim_expires_at))

    @property
    def last_error(self) -> str | None:
        """The error of the last failed attempt."""
        return self._claim.last_error

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of queue {self.queue!r}, attempt {self.attempts}>"


def new_progress(jobs: Iterable[JobBase]) -> list[str | None]:
    """Return for each job the progress that no heartbeat has stored, or an empty list if there is none."""
    progress = [job._new_progress for job in jobs]
    return progress if any(progress) else []

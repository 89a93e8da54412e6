"""``current_job``: what a task can ask and tell about the job that it runs for."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from rota.core import rules

running_job: ContextVar[Any] = ContextVar("rota_running_job", default=None)
"""The job of the running task, as the worker has claimed it."""


class CurrentJob:
    """The running job. In a direct call of a task it is a stand-in with the id 0, so that tests need no worker."""

    __slots__ = ("_job",)

    def __init__(self, job: Any) -> None:
        self._job = job

    @property
    def id(self) -> int:
        """The id, which the job keeps for its whole life."""
        return 0 if self._job is None else int(self._job.id)

    @property
    def queue(self) -> str | None:
        """The name of its queue."""
        return None if self._job is None else str(self._job.queue)

    @property
    def name(self) -> str | None:
        """The name of the task."""
        name: str | None = None if self._job is None else self._job.name
        return name

    @property
    def group(self) -> str | None:
        """The group of the job."""
        group: str | None = None if self._job is None else self._job.group
        return group

    @property
    def payload(self) -> Any:
        """What is stored: for a task, a dict with its arguments as plain JSON values."""
        return None if self._job is None else self._job.payload

    @property
    def headers(self) -> dict[str, str]:
        """A copy of the headers."""
        headers: dict[str, str] = {} if self._job is None else self._job.headers
        return headers

    @property
    def attempts(self) -> int:
        """How many times the job was started, with this time."""
        return 1 if self._job is None else int(self._job.attempts)

    @property
    def max_attempts(self) -> int | None:
        """How many attempts it has. ``None``: unlimited."""
        most: int | None = None if self._job is None else self._job.max_attempts
        return most

    @property
    def is_lost(self) -> bool:
        """Whether the worker has given the job up, for example because its time is over. Then stop working."""
        return self._job is not None and self._job.lost.is_set()

    def progress(self, done: float, text: str = "") -> None:
        """Report how much is done, from 0 to 1. The worker stores it within about a second. Contract: Q16."""
        if self._job is None:
            rules.encode_progress(done, text)
        else:
            self._job.progress(done, text)

    def ack(self, *, tx: Any = None) -> bool:
        """End the job, for example in the transaction of its effects: ``ack(tx=session)``.

        In an ``@app.around`` function after its ``yield``, the job gets the result that the task has returned. Without
        this call, the worker ends the job. Contract: X3.
        """
        return self._job is None or bool(self._job.end_as_done(tx))

    async def aack(self, *, tx: Any = None) -> bool:
        """Do what ``ack`` does, with the transaction of an async library."""
        return self._job is None or bool(await self._job.end_as_done_async(tx))

    def __repr__(self) -> str:
        return f"<CurrentJob {self.id} {self.name!r}, attempt {self.attempts}>"


def current_job() -> CurrentJob:
    """Return the job of the task that runs here."""
    return CurrentJob(running_job.get())

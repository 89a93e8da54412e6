"""What `current_job` reads from where no job is running."""

from __future__ import annotations

import secrets
import sys
import threading
from dataclasses import dataclass, field
from typing import Any

from rota.client.running_job import batch_members
from rota.model import rules
from rota.tasks.warn_once import warn_once

_READABLE = frozenset(
    {
        "id",
        "queue",
        "name",
        "group",
        "payload",
        "arguments",
        "headers",
        "attempts",
        "version",
        "max_attempts",
        "lost",
        "store",
    }
)


@dataclass
class Placeholder:
    """Replaces the worker's handle outside a job, as when a unit test calls a task as a function."""

    queue: str | None = None
    name: str | None = None
    group: str | None = None
    payload: Any = None
    arguments: dict[str, Any] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    attempts: int = 1
    version: int = sys.maxsize
    max_attempts: int | None = None
    lost: threading.Event = field(default_factory=threading.Event)
    store: Any = None
    owner: int | None = None
    has_returned: bool = False
    participants: tuple[Any, ...] = ()

    @property
    def id(self) -> int:
        return 0

    def progress(self, done: float, text: str) -> None:
        rules.encode_progress(done, text)

    def complete(self, tx: Any) -> bool:
        return True

    async def acomplete(self, tx: Any) -> bool:
        return True


class ReadOnlyJob:
    """The attributes of the job that has submitted a call to a thread pool, with a placeholder's actions."""

    def __init__(self, job: object) -> None:
        self._job, self._placeholder = job, Placeholder()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._job if name in _READABLE else self._placeholder, name)


class UnknownJob(Placeholder):
    """The placeholder for code that may be working for a job that Rota cannot name, as in a plain thread."""

    @property
    def id(self) -> int:
        # Among a micro-batch's items, nothing tells which one a read is for. A retry may skip some or change their
        # order, so a number that repeats could go to another item, whose payment would be dropped as a duplicate.
        members = tuple(batch_members.get())
        return _StandInId(~(members[0] if len(members) == 1 else secrets.randbits(62)))


class _StandInId(int):
    """A negative number that is false and equals 0, so that `if job.id` still tells whether there is a job.

    With a real 0, all jobs would build the same idempotency key, and all but one payment would be dropped. Raising an
    error would end a thread that only wanted to log the ID, and its work would be lost unless something waits for it.
    """

    def __bool__(self) -> bool:
        return False

    def __eq__(self, other: object) -> bool:
        return int.__eq__(self, other) is True or (type(other) is int and other == 0)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = int.__hash__  # Not that of 0: two stand-ins must be different keys of a dict.

    def __format__(self, spec: str = "") -> str:
        caller = sys._getframe(1)  # noqa: SLF001  Documented, despite its name.
        warn_once(
            "the job ID that %s uses is a stand-in, which a retry may not repeat, because there is no job in a plain "
            "thread, a micro-batch call or a pool's call that outlives its job. For a key, read the ID in the task and "
            "pass it on, or put a key in each item. For a log, write `job.id or 0`",
            f"{caller.f_code.co_filename}:{caller.f_lineno}",
        )
        return format(int(self), spec)

    __str__ = __format__

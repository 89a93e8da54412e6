"""What a task raises to decide how its job goes on."""

from __future__ import annotations

from rota.client import options as arguments
from rota.core import tracebacks, units
from rota.core.models import PauseScope
from rota.core.units import Duration
from rota.errors import reduce_error


class Retry(Exception):
    """Raise it in a task to run the job again, after ``delay`` seconds or else after the backoff.

    ``reason`` becomes the error of the job. Without a reason, the job gets the traceback of the exception that caused
    this one (``raise Retry from error``), or keeps its last error.

    With ``pause="group"`` or ``"queue"``, no other job of its group or queue starts until then either: for an API that
    asks to slow down. Contract: Q7, Q8, R4.
    """

    # For subclasses whose constructor does not call this one.
    delay: float | None = None
    reason: str | None = None
    pause: PauseScope | None = None

    def __init__(
        self,
        delay: Duration | None = None,
        reason: str | BaseException | None = None,
        *,
        pause: PauseScope | None = None,
    ) -> None:
        self.delay = None if delay is None else units.seconds(units.duration(delay, "delay"))
        self.reason = tracebacks.clean_error(reason)
        self.pause = arguments.pause_scope(pause)
        super().__init__(self.reason or "retry")

    __reduce__ = reduce_error


class Fail(Exception):
    """Raise it in a task to make the job a dead letter now, with ``reason`` as its error. Contract: Q7."""

    reason: str | None = None

    def __init__(self, reason: str | BaseException | None = None) -> None:
        self.reason = tracebacks.clean_error(reason)
        super().__init__(self.reason or "failed")

    __reduce__ = reduce_error


class Snooze(Exception):
    """Raise it in a task to release the job for ``delay`` seconds. This uses no attempt.

    ``pause`` does what it does for ``Retry``. Contract: Q7, R4.
    """

    pause: PauseScope | None = None

    def __init__(self, delay: Duration, *, pause: PauseScope | None = None) -> None:
        self.delay = units.seconds(units.not_negative(delay, "delay"))
        self.pause = arguments.pause_scope(pause)
        super().__init__(f"snoozed for {self.delay:g} s")

    __reduce__ = reduce_error

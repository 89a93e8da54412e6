"""Time limits and termination in a child process."""

from __future__ import annotations

import faulthandler
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from celery.exceptions import SoftTimeLimitExceeded

from rota.errors import RotaError

TIME_LIMIT_INTERVAL = 0.1
TERMINATION_INTERVAL = 1.0
KILL_DELAY = 3.0
"""Seconds after a hard time limit at which a process that ignores it exits."""


class HardTimeLimit(BaseException):
    """Unwinds a task without entering its `except Exception` blocks."""


class Terminated(BaseException):
    """Unwinds a task that was revoked with `terminate=True`."""


@dataclass
class _Run:
    deadlines: dict[float, BaseException]
    is_terminated: Callable[[], bool]
    error: BaseException | None = None


class Alarm:
    """Raises exceptions in the main thread's task. Until it is started it does nothing, like Celery's thread pool."""

    def __init__(self) -> None:
        self._is_started = False
        self._run: _Run | None = None

    def start(self) -> None:
        """Start watching. Termination has a thread of its own, because it can block on the store."""
        self._is_started = True
        signal.signal(signal.SIGUSR1, self._on_signal)
        for watch in (_exceeded_limit, TIME_LIMIT_INTERVAL), (_termination, TERMINATION_INTERVAL):
            threading.Thread(target=self._watch, args=watch, name="rota-alarm", daemon=True).start()

    @contextmanager
    def armed(self, soft: float | None, hard: float | None, is_terminated: Callable[[], bool]) -> Iterator[None]:
        """Watch a block, with time limits in seconds."""
        limits = [(soft, SoftTimeLimitExceeded()), (hard, HardTimeLimit())]
        deadlines = {time.monotonic() + limit: error for limit, error in limits if limit}
        self._run = _Run(deadlines, is_terminated)
        if hard and self._is_started:
            faulthandler.dump_traceback_later(hard + KILL_DELAY, exit=True, file=2)  # This does not need the GIL.
        try:
            yield
        finally:
            self._run = None
            if hard and self._is_started:
                faulthandler.cancel_dump_traceback_later()

    def _watch(self, check: Callable[[_Run], BaseException | None], interval: float) -> None:
        while True:
            time.sleep(interval)
            if (run := self._run) and (error := check(run)):
                run.error = error
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    def _on_signal(self, number: int, frame: object) -> None:
        if (run := self._run) and (error := run.error):
            run.error = None
            raise error


def _exceeded_limit(run: _Run) -> BaseException | None:
    is_due = run.deadlines and min(run.deadlines) <= time.monotonic()
    return run.deadlines.pop(min(run.deadlines)) if is_due else None


def _termination(run: _Run) -> BaseException | None:
    with suppress(RotaError):
        return Terminated() if run.is_terminated() else None
    return None

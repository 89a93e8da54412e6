"""Sends in a thread what a worker's main loop must not wait for.

The loop sends heartbeats, events and control replies. It also sends the result and the errbacks of a task that has
timed out, and only then kills the task. Waiting for the store there would suspend time limits and SIGTERM for a whole
outage. Raising is no better: kombu retries some of these sends without limit, and the others would be lost.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from kombu.exceptions import ConnectionError

from rota.contrib.celery.outages import try_briefly
from rota.utils.clock import monotonic
from rota.worker.observability.logs import ERROR, log
from rota.worker.service import Service

MAX_WAIT = 0.5


@dataclass(eq=False)
class _Send:
    operation: Callable[[], object]
    is_expendable: bool
    result: object = None
    done: threading.Event = field(default_factory=threading.Event)


class Outbox(Service):
    """Runs sends in order. During an outage, it drops the expendable ones and keeps the others."""

    name = "celery-outbox"

    def __init__(self) -> None:
        super().__init__()
        self._sends: deque[_Send] = deque()
        self._sending_since = math.inf
        self.start()

    def send(self, operation: Callable[[], object], *, is_expendable: bool = False) -> Any:
        """Queue an operation that is safe to repeat. Return its result, or `None` if it has not succeeded yet.

        This waits unless the store is slow, so that a busy worker cannot outrun the thread.
        """
        self._sends.append(send := _Send(operation, is_expendable))
        self.wake()
        send.done.wait(MAX_WAIT - max(monotonic() - self._sending_since, 0))
        return send.result

    def drain(self, deadline: float) -> None:
        """Give the remaining sends until a monotonic deadline, because the worker is about to exit."""
        kept = [send for send in self._sends.copy() if not send.is_expendable]
        if count := sum(not send.done.wait(deadline - monotonic()) for send in kept):
            log(ERROR, "send_dropped", count=count, error="the worker is exiting, and the store is unavailable")

    def step(self) -> None:
        while self._sends:
            self._sending_since = min(self._sending_since, monotonic())
            try:
                self._sends[0].result = try_briefly(self._sends[0].operation, self._failures)
            except ConnectionError:
                for send in list(self._sends)[:-1]:  # Keep the newest, whose retries detect the end of the outage.
                    if send.is_expendable:
                        self._sends.remove(send)
                raise
            except Exception as error:  # Such as a task that reaches no queue. It must not block the others.
                log(ERROR, "send_dropped", count=1, error=error)
            self._sending_since = math.inf
            self._sends.popleft().done.set()

"""One process of the schedule stress test. It only fires schedules, until it is killed."""

from __future__ import annotations

import multiprocessing
import random
import time
from typing import Any

import rota


class SharedClock:
    """A clock in shared memory, in microseconds."""

    def __init__(self, value: Any) -> None:
        self._value = value

    def now(self) -> float:
        return float(self._value.value / 1_000_000)


def work(url: str, value: Any) -> None:
    """Fire due schedules for as long as the test runs."""
    test = multiprocessing.parent_process()
    with rota.open(url, clock=SharedClock(value)) as store:
        app = rota.App(store)
        seen = 0
        while test is not None and test.is_alive():
            # Jitter makes two or three workers race. If they are killed, the others take over.
            time.sleep(random.uniform(0, 0.1) if value.value != seen else 0.1)
            seen = value.value
            app.drain()

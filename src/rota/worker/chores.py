"""What a worker does for its store besides jobs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial

from rota.client._sync.store import Store
from rota.core.notifier import WORKERS, Notifier, ThreadWaiter
from rota.core.units import seconds
from rota.errors import StoreClosed
from rota.tasks.registry import Registry
from rota.worker import plan
from rota.worker.background import BackgroundThread
from rota.worker.logs import WARNING, log
from rota.worker.scheduling import LONGEST_PAUSE, Scheduler

Chore = Callable[[], float]
"""Does a part of what is due now, and returns the number of seconds until it has to be called again. 0 means at once.

It is called earlier if the address ``WORKERS`` is woken or a test moves the clock, so each call must cost little."""

# All changes of other processes may wake a worker, so it looks at most so often, in seconds.
_SHORTEST_PAUSE = 0.05


def make_chores(registry: Registry, store: Store) -> list[Chore]:
    """Return the chores of a worker."""
    return [Scheduler(registry, store).run, partial(look_at_batches, store)]


def look_at_batches(store: Store) -> float:
    """Enqueue the callbacks on which no settlement could decide, and forget old batches (B2, B3)."""
    engine = store.session.engine
    next_look = engine.batches.maintain()
    if next_look is None:
        return LONGEST_PAUSE
    return min(max(seconds(next_look - engine.now()), _SHORTEST_PAUSE), LONGEST_PAUSE)


class ChoresThread:
    """The thread that calls the chores of a running worker."""

    def __init__(self, chores: Sequence[Chore], notifier: Notifier, random: Callable[[], float]) -> None:
        self._chores = chores
        self._notifier = notifier
        self._random = random
        self._failures: dict[Chore, int] = {}
        self._waiter = ThreadWaiter(WORKERS)
        self._is_stopped = threading.Event()
        self._thread = BackgroundThread(self._run, "rota-chores")
        self.start = self._thread.start
        self.join = self._thread.join

    def stop(self) -> None:
        """Begin no more chores."""
        self._is_stopped.set()
        self._waiter.wake()

    def _run(self) -> None:
        self._notifier.add(self._waiter)
        try:
            # Do them once in any case, because a worker that is stopped at once has to store its schedules, too.
            while True:
                self._waiter.clear()
                pause = min([self._do(chore) for chore in self._chores])
                if not self._is_stopped.is_set():
                    self._waiter.wait(pause)
                if self._is_stopped.wait(_SHORTEST_PAUSE if pause else 0):
                    return
        except StoreClosed:
            pass
        finally:
            self._notifier.remove(self._waiter)

    def _do(self, chore: Chore) -> float:
        """Call a chore, and return the pause until the next call. If it fails, the others go on."""
        try:
            pause = chore()
        except StoreClosed:
            raise
        except Exception as error:
            tries = self._failures[chore] = self._failures.get(chore, 0) + 1
            if plan.is_logged(tries):
                log(WARNING, "chore_failed", tries=tries, error=error)
            return plan.outage_pause(tries, self._random())
        self._failures.pop(chore, None)
        return pause

"""The base class of the maintenance services."""

from __future__ import annotations

from abc import abstractmethod

from rota.core.notifier import WORKERS, Notifier
from rota.worker.service import CallbackWaiter, Service, Turnstile

# Notifications can be lost, so services that rely on them also run at this interval.
MAX_INTERVAL = 10.0


class MaintenanceService(Service):
    """A periodic service. Given a notifier, it also runs when a schedule or a batch changes."""

    # On SQLite, any write by another process may count as a notification.
    min_interval = 0.05

    def __init__(self, turnstile: Turnstile, notifier: Notifier | None = None) -> None:
        super().__init__()
        self._turnstile = turnstile
        self._notifier = notifier

    @abstractmethod
    def maintain(self) -> float:
        """Do a bounded amount of work. Return the seconds until more is due, or 0 to continue at once."""

    def step(self) -> float:
        """Run `maintain`, serialized with the other services."""
        with self._turnstile.turn():
            return self.maintain()

    def run_pending(self) -> None:
        """Do all the work that is due, in the calling thread."""
        while not self.maintain() and not self._stopping.is_set():
            pass

    def run(self) -> None:
        """Listen for notifications for as long as the thread runs."""
        waiter = CallbackWaiter(WORKERS, self.wake)
        if self._notifier is not None:
            self._notifier.add(waiter)
        super().run()
        if self._notifier is not None:
            self._notifier.remove(waiter)

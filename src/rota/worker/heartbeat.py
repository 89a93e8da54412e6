"""Lease renewal."""

from __future__ import annotations

from collections.abc import Collection

from rota.client.claims import unsaved_progress
from rota.core.clock import monotonic
from rota.core.timeouts import limit_replies
from rota.worker.dispatcher import Dispatcher
from rota.worker.service import Service

# Renewing after a quarter of the lease leaves time for several retries.
RENEWAL_FRACTION = 0.25
# A connection can go silent, so a renewal gives up in time to try another one.
TIMEOUT_FRACTION = 1 / 6
MIN_TIMEOUT = 1.0
PROGRESS_INTERVAL = 1.0


class Heartbeat(Service):
    """Renews every lease until its job is settled, and stores the progress that jobs report.

    It has its own thread, so a handler that blocks the event loop cannot starve it.
    """

    name = "heartbeat"

    def __init__(self, dispatchers: Collection[Dispatcher]) -> None:
        super().__init__()
        self._dispatchers = dispatchers
        shortest_lease = min(dispatcher.consumer.visibility for dispatcher in dispatchers)
        self._interval = self.max_backoff = min(shortest_lease * RENEWAL_FRACTION / 4, PROGRESS_INTERVAL)
        self._timeout = max(shortest_lease * TIMEOUT_FRACTION, MIN_TIMEOUT)

    def step(self) -> float:
        """Renew the leases that are due, with one call per queue. A failing queue does not block the others."""
        errors = []
        for dispatcher in self._dispatchers:
            try:
                if dispatcher.consumer.leases:
                    with limit_replies(self._timeout):
                        _renew(dispatcher)
            except Exception as error:
                errors.append(error)
        if errors:
            raise errors[0]
        return self._interval


def _renew(dispatcher: Dispatcher) -> None:
    consumer = dispatcher.consumer
    threshold = monotonic() - consumer.visibility * RENEWAL_FRACTION
    due = [
        execution
        for execution in list(consumer.leases)
        if execution.interruption != "lease_lost"
        and (execution.renewed_at <= threshold or unsaved_progress(execution.job))
    ]
    for execution in consumer.renew(due) if due else ():
        # The lease is also gone if the completer or the handler itself has just settled the job.
        if execution.duration is None and execution.job.settled_as is None:
            dispatcher.interrupt(execution, "lease_lost")

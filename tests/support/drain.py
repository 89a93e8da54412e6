"""Draining an app, optionally including delayed jobs."""

from __future__ import annotations

import rota
from rota.testing import ManualClock


def drain(app: rota.App, clock: ManualClock | None = None) -> int:
    """Run the ready jobs without raising their errors, and return the number of attempts.

    With the clock of the store, delays and retries take no time: it moves to the next job that is due.
    """
    count = app.drain(raises=False)
    while clock is not None:
        dues = [stats.next_due_at for name in app.store.queues() if (stats := app.store.queue(name).stats())]
        if not any(dues):
            break
        clock.set(min(due for due in dues if due is not None))
        count += app.drain(raises=False)
    return count

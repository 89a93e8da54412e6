"""Remembers when there may be jobs again, which the server tells with each claim (X7, X8).

So a waiting call need not ask for that. On a cluster, each partition may lie on another server, and a worker that waits
claims again only from those where something may have happened.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rota.core.clock import monotonic
from rota.core.models import NextDue
from rota.core.notifier import queue_address
from rota.core.units import MICROSECONDS

if TYPE_CHECKING:
    from rota.engines.valkey.notifier import ValkeyNotifier

# An answer counts for so many microseconds, so that a job is found within a second if a wake-up is lost.
_VALIDITY = 900_000
_NOTHING = 0.0, 0, NextDue(0)


class NextDueCache:
    """Remembers the answers to the claims of one handle."""

    def __init__(self, notifier: ValkeyNotifier, queue: str) -> None:
        self._notifier = notifier
        self._address = queue_address(queue)
        self._known: dict[str, tuple[float, int, NextDue]] = {}

    def note(self, prefixes: Sequence[str], claimed_at: float, next_due: NextDue | None) -> None:
        """Note the answer to a claim from some partitions, or ``None`` if there may be more jobs now."""
        if next_due is None:
            self._known.pop(min(prefixes), None)
            return
        due = _VALIDITY if next_due.due_at is None else min(next_due.due_at - next_due.now, _VALIDITY)
        self._known[min(prefixes)] = claimed_at, due, next_due

    def recall(self, prefixes: Sequence[str]) -> NextDue | None:
        """Return the answer if it still holds: nothing has happened in these partitions, or become due."""
        claimed_at, due, next_due = self._known.get(min(prefixes), _NOTHING)
        age = round((monotonic() - claimed_at) * MICROSECONDS)
        if age >= due or self._notifier.last_news(self._address, *prefixes) >= claimed_at:
            return None
        return NextDue(next_due.now + age, next_due.now + due, next_due.ends_count)

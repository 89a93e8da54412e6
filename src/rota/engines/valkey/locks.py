"""Waiting for the locks of other transactions.

A Lua function cannot block, so the server refuses a call that meets a lock (lua/locks.lua), and the client polls.
"""

from __future__ import annotations

import math
from time import monotonic

from rota.errors import EngineBusy, TransactionAborted
from rota.utils.jitter import random

MIN_POLL_INTERVAL = 0.002
MAX_POLL_INTERVAL = 1.0
DEADLOCK_TIMEOUT = 5.0


class LockWait:
    """The polling schedule of one call in a transaction.

    Args:
        timeout: Seconds after which to give up.
        holds_locks: Whether the transaction has locks of its own. Only then can it be part of a deadlock, which the
            server does not detect. If the lock that it wants stops changing hands, it gives up sooner, and at a random
            time so that the other side can go on.
    """

    def __init__(self, timeout: float, *, holds_locks: bool) -> None:
        self._started_at = monotonic()
        self._timeout = timeout
        self._timeout_per_holder = DEADLOCK_TIMEOUT * random.uniform(1, 2) if holds_locks else math.inf
        self._first_seen_at: dict[str, float] = {}
        """By the text of the refusal, which names the lock and its holder."""

    def delay_after(self, refusal: EngineBusy) -> float:
        """Return the seconds until the next attempt.

        Raises:
            EngineBusy: `refusal` itself, if the timeout has passed or waiting cannot help.
            TransactionAborted: If the transaction seems to be in a deadlock.
        """
        now = monotonic()
        waited = now - self._started_at
        waited_for_holder = now - self._first_seen_at.setdefault(str(refusal), now)
        if not refusal.job_locked or waited >= self._timeout:
            raise refusal
        if waited_for_holder >= self._timeout_per_holder:
            message = f"gave up on a probable deadlock ({refusal}): run the whole transaction again"
            raise TransactionAborted(message, transient=True) from refusal
        # The more transactions compete, the longer they wait. Polling less often then keeps their total load flat.
        return min(MIN_POLL_INTERVAL + waited / 2, MAX_POLL_INTERVAL) * random.random()

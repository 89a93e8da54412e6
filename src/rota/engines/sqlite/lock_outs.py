"""Keeps a long write transaction from costing running jobs their leases.

SQLite has one write lock. While an application's transaction holds it, no worker can renew a lease, and when it ends,
the first claim would take the jobs that are still running, including the one that has just committed.

So a process that has been locked out first gives the leases that ran out meanwhile a short grace period, in which their
holders can renew them. It does that for every holder, because it cannot know which of them are alive, or who gets the
lock next. A lease that a claim has already found expired stays lost.

All times are the store's, in microseconds.
"""

import sqlite3

from rota.utils.units import SECOND

MIN_DURATION = SECOND // 4
"""A shorter wait is ordinary contention."""
SHORT_DURATION = SECOND
"""The SQLite guide tells applications to keep the transactions of an import shorter than this."""
GRACE = 2 * SECOND
"""Covers the second that a worker may wait between two attempts to renew, or between two polls."""
MAX_GAP = 5 * SECOND
"""If a process has not asked for the lock for longer, it does not know that the lock was taken all along."""

_EXTEND_LEASES = """
    UPDATE rota_jobs INDEXED BY rota_jobs_timers SET valid_until = :deadline
    WHERE queue_id IN (SELECT id FROM rota_queues) AND stage = 'active' AND token IS NOT NULL
        AND valid_until BETWEEN :earliest AND :latest"""


class LockOuts:
    """One connection's failures to get the write lock.

    Attributes:
        is_refused: Whether the connection has been refused the lock since it last had it.
    """

    def __init__(self) -> None:
        self.is_refused = False
        self._first_refusal = self._last_refusal = self._grace_ends_at = 0

    def record_refusal(self, now: int) -> None:
        """Note that the lock is taken."""
        if not self._continues(now):
            self._first_refusal = now
        self._last_refusal, self.is_refused = now, True

    def protects_leases(self, now: int) -> bool:
        """Return whether leases that are past their deadlines have been extended, or will be at the next write."""
        return now < self._grace_ends_at or self._is_locked_out(now)

    def end(self, cursor: sqlite3.Cursor, now: int) -> None:
        """Make up for a lock-out, if there was one. The cursor holds the write lock before and after."""
        if self._is_locked_out(now):
            cursor.execute(
                _EXTEND_LEASES,
                {
                    "earliest": self._estimated_start(),
                    # A lease that is about to run out needs time too. The margin is small after a short lock-out, or a
                    # series of those would keep topping up a crashed worker's leases.
                    "latest": now + min((now - self._first_refusal) // 4, GRACE),
                    "deadline": now + GRACE,
                },
            )
            cursor.execute("COMMIT")  # The caller's transaction may be long, or be rolled back.
            self._grace_ends_at, self.is_refused = now + GRACE, False
            cursor.execute("BEGIN IMMEDIATE")
        self.is_refused = False

    def _estimated_start(self) -> int:
        """Return when the lock-out may have begun.

        An idle worker asks for the lock only once a poll has shown it an expired lease, so the lock may have been taken
        well before the first refusal. But during an import in short transactions, that allowance would revive a
        crashed worker's lease each time its grace period ended. So a short lock-out gets none right after another.
        """
        is_short = self._last_refusal - self._first_refusal < SHORT_DURATION
        follows_another = self._first_refusal - self._grace_ends_at < MAX_GAP
        return self._first_refusal if is_short and follows_another else self._first_refusal - GRACE

    def _continues(self, now: int) -> bool:
        return self.is_refused and now - self._last_refusal <= MAX_GAP

    def _is_locked_out(self, now: int) -> bool:
        return self._continues(now) and self._last_refusal - self._first_refusal >= MIN_DURATION

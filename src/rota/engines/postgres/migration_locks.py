"""Gets a migration its table lock on a busy database.

While a migration waits for a lock, every later statement on that table waits behind it. So it soon rolls back, and
tries again later. That suits one long transaction, such as a backup, but never gets past steady traffic, in which some
request always needs a little longer. The two can be told apart: traffic has other transactions at each attempt. Then
the migration waits long enough for those in front of it to finish.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import psycopg

from rota.errors import EngineBusy

LOCK_TIMEOUT_MS = 200
# Never a full second: Rota's own statements would then give up, and PostgreSQL would look for a deadlock, which it may
# resolve by aborting the application's transaction.
TRAFFIC_LOCK_TIMEOUT_MS = 900
MAX_RETRY_DELAY = 10.0

# Migrations take turns. A transaction-level lock also works behind a connection pooler.
AWAIT_TURN = f"SELECT pg_advisory_xact_lock({int.from_bytes(b'rota')}, 1);\n"

# A prepared transaction has no session. The statement's text is left out, because it may quote payloads.
_HOLDERS = """
SELECT DISTINCT virtualtransaction, CASE WHEN l.pid IS NULL THEN 'a prepared transaction' ELSE
    format('session %%s (%%s)', l.pid, concat_ws(', ', 'role ' || usename, nullif(application_name, ''), backend_type))
END
FROM pg_locks l JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace
    LEFT JOIN pg_stat_activity a ON a.pid = l.pid
WHERE nspname = %s AND granted AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND coalesce(relname = ANY (%s::text[]), true) AND (%s OR mode NOT IN ('AccessShareLock', 'RowShareLock'))
"""

logger = logging.getLogger("rota")


class Lock(NamedTuple):
    """What a transaction will lock, so that only the transactions in its way count as blockers."""

    relations: list[str] | None
    """The names of tables or types, or `None` if they are unknown."""
    waits_for_readers: bool


class Transactions:
    """Runs the transactions of one migration, which together may take `timeout` seconds to get their locks."""

    def __init__(self, connection: psycopg.Connection[Any], schema: str, timeout: float) -> None:
        self._connection = connection
        self._schema = schema
        self._timeout = timeout
        self._give_up_at = time.monotonic() + timeout
        self._has_committed = False

    def run[T](self, lock: Lock, work: Callable[[int], T]) -> T:
        """Call `work` in a transaction, with a lock timeout in milliseconds, until it gets its lock.

        Raises:
            EngineBusy: If the time is up.
        """
        blockers: dict[str, str] | None = None
        delay = 0.5
        while True:
            holders = self._holders(lock)
            is_traffic = blockers is not None and blockers.keys().isdisjoint(holders)
            try:
                with self._connection.transaction():
                    self._connection.execute(f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {AWAIT_TURN}".encode())
                    result = work(TRAFFIC_LOCK_TIMEOUT_MS if is_traffic else LOCK_TIMEOUT_MS)
            except psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected:
                # Only a transaction that has outlasted the whole attempt is to blame.
                blockers = {id: name for id, name in self._holders(lock).items() if id in holders}
            else:
                self._has_committed = True
                return result
            self._wait(delay, ", ".join(sorted(blockers.values())) or "a series of short transactions")
            delay = min(2 * delay, MAX_RETRY_DELAY)

    def _holders(self, lock: Lock) -> dict[str, str]:
        """Describe each transaction that holds a conflicting lock, by its ID."""
        return dict(self._connection.execute(_HOLDERS, (self._schema, *lock)).fetchall())

    def _wait(self, delay: float, culprits: str) -> None:
        problem = f"the tables of schema {self._schema!r} are locked by {culprits}"
        if (remaining := self._give_up_at - time.monotonic()) <= 0:
            outcome = "The schema keeps its version" if self._has_committed else "Nothing was changed"
            raise EngineBusy(
                f"gave up migrating after {self._timeout:g} seconds, because {problem}. {outcome}: end a long "
                "transaction with pg_terminate_backend(), or stop traffic whose transactions take a second or more, "
                "and migrate again"
            )
        logger.warning("Waiting to migrate, for up to %.0f more seconds: %s", remaining, problem)
        time.sleep(min(delay, remaining))

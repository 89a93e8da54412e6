"""Lets workers renew their leases while a job commits back-to-back transactions to the store's SQLite file.

SQLite has one write lock, and no queue for it. A worker polls for the lock, and nearly always misses the gap between
two `atomic` blocks, so a long import would cost every running job its lease. The job therefore pauses now and then.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from django.db import OperationalError

from rota.tasks.context import running_job
from rota.utils.clock import monotonic

# In seconds. The pause is twice as long as the SQLite engine sleeps between two attempts to take the write lock.
PAUSE = 0.01
PAUSE_INTERVAL = 1.0
RESUME_TIMEOUT = 300.0

# By job rather than by connection, because an import may reconnect, and short jobs may reuse a connection.
_next_pause_at: WeakKeyDictionary[Any, float] = WeakKeyDictionary()


def share_write_lock(execute: Callable[..., Any], sql: Any, *args: Any) -> Any:
    """Pause between a job's transactions, at most once per `PAUSE_INTERVAL`. This is a Django execution wrapper."""
    job = running_job.get()
    if job is None or not str(sql).startswith("BEGIN"):
        return execute(sql, *args)
    now = monotonic()
    if now < _next_pause_at.setdefault(job, now + PAUSE_INTERVAL):
        return execute(sql, *args)
    _next_pause_at[job] = now + PAUSE_INTERVAL
    while True:
        time.sleep(PAUSE)
        try:
            return execute(sql, *args)
        except OperationalError as error:
            # Another import can take the lock during the pause, and keep it beyond the connection's timeout. Giving up
            # then would fail this job halfway, and its retry would repeat the rows that it has committed.
            is_locked = getattr(error.__cause__, "sqlite_errorname", None) == "SQLITE_BUSY"
            if not is_locked or job.is_lost or monotonic() > now + RESUME_TIMEOUT:
                raise

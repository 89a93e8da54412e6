"""Reuses PostgreSQL sessions across tests.

A new session has to plan every statement in Rota's functions, which takes far longer than most tests.
"""

from __future__ import annotations

import os
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from psycopg import OperationalError, pq

from rota.engines.postgres import connection as connection_module

# DISCARD ALL, except for the plans.
RESET = b"""
CLOSE ALL; SET SESSION AUTHORIZATION DEFAULT; RESET ALL; DEALLOCATE ALL; UNLISTEN *; SELECT pg_advisory_unlock_all();
DISCARD TEMP; DISCARD SEQUENCES
"""
CLOSED = pq.PGconn.connect_start(b"host=/nowhere")
CLOSED.finish()


class WarmSessions:
    """An in-process session pooler: it resets closed sessions and gives them to stores that open later."""

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._is_enabled = False
        self._idle = defaultdict[str, list[tuple[dict[str, Any], Any]]](list)

    @contextmanager
    def enabled(self) -> Iterator[None]:
        """Make the stores of this process use warm sessions."""
        sessions = self

        class WarmConnection(connection_module.Connection):
            @classmethod
            def connect(cls, **parameters: Any) -> Any:
                if (pgconn := sessions._take(parameters)) is None:
                    connection = super().connect(**parameters)
                else:
                    connection = cls(pgconn)
                    connection.autocommit, connection.prepare_threshold = True, None
                connection.parameters = parameters
                return connection

            def close(self) -> None:
                if not self._was_aborted and sessions._keep(self.parameters, self.pgconn):
                    self.pgconn = CLOSED
                super().close()

        with (
            mock.patch.object(connection_module, "Connection", WarmConnection),
            mock.patch.object(self, "_is_enabled", True),
        ):
            yield

    def backend_pids(self, database: str) -> list[int]:
        """Return the server processes of a database's idle sessions."""
        return [pgconn.backend_pid for _, pgconn in self._idle[database]]

    def close(self, database: str) -> None:
        """Close a database's idle sessions."""
        for _, pgconn in self._idle.pop(database, ()):
            pgconn.finish()

    def _take(self, parameters: dict[str, Any]) -> Any:
        if os.getpid() != self._pid:
            return None
        with self._lock:
            idle = self._idle[parameters["dbname"]]
            for entry in reversed(idle):
                if entry[0] == parameters:
                    idle.remove(entry)
                    # A session that is returned while its database is being cleaned up gets terminated.
                    if _execute(entry[1], b"RESET ALL"):
                        return entry[1]
                    entry[1].finish()
        return None

    def _keep(self, parameters: dict[str, Any], pgconn: Any) -> bool:
        if not self._is_enabled or os.getpid() != self._pid or pgconn.transaction_status != pq.TransactionStatus.IDLE:
            return False
        if not _execute(pgconn, RESET):
            return False
        while pgconn.notifies():
            pass
        self._idle[parameters["dbname"]].append((parameters, pgconn))
        return True


def _execute(pgconn: Any, command: bytes) -> bool:
    """Run a command, and return whether it succeeded."""
    try:
        return bool(pgconn.exec_(command).status == pq.ExecStatus.COMMAND_OK)
    except OperationalError:
        return False

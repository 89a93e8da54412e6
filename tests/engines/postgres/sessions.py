"""Sessions of the server that one test leaves to the next ones.

A new session plans every statement of Rota's functions again. That costs the server many times as much as all that most
tests do.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from select import select
from typing import Any
from unittest import mock

from psycopg import OperationalError, pq

from rota.engines.postgres import connection as connecting
from rota.engines.postgres.sessions import Session

# ``DISCARD ALL`` without the plans.
_RESET = b"""
CLOSE ALL; SET SESSION AUTHORIZATION DEFAULT; RESET ALL; DEALLOCATE ALL; UNLISTEN *; SELECT pg_advisory_unlock_all();
DISCARD TEMP; DISCARD SEQUENCES
"""
_CLOSED = pq.PGconn.connect_start(b"host=/nowhere")
_CLOSED.finish()


class KeptSessions:
    """What a pooler does for programs: closed sessions are reset, and stores that open later get them."""

    def __init__(self) -> None:
        self._process = os.getpid()
        # By database, each with the options of its connection.
        self._idle = defaultdict[str, list[tuple[dict[str, Any], Any]]](list)

    @contextmanager
    def used(self) -> Iterator[None]:
        """Let the stores of this process use kept sessions."""
        kept, close = self, Session.close

        class Connection(connecting.QuietConnection):
            @classmethod
            def connect(cls, *_: Any, **options: Any) -> Any:
                if (pgconn := kept._take(options)) is None:
                    connection: Any = super().connect(**options)
                else:
                    connection = cls(pgconn)
                    connection.autocommit, connection.prepare_threshold = True, None
                connection.options = options
                return connection

        class AsyncConnection(connecting.QuietAsyncConnection):
            @classmethod
            async def connect(cls, *_: Any, **options: Any) -> Any:
                if (pgconn := kept._take(options)) is None:
                    connection: Any = await super().connect(**options)
                else:
                    connection = cls(pgconn)
                    await connection.set_autocommit(True)
                    connection.prepare_threshold = None
                connection.options = options
                return connection

        def keep_or_close(session: Session) -> None:
            options = getattr(session.connection, "options", None)
            if options is None or not kept._keep(options, session.pgconn):
                close(session)
            else:
                session.pgconn = _CLOSED

        with (
            mock.patch.object(connecting, "QuietConnection", Connection),
            mock.patch.object(connecting, "QuietAsyncConnection", AsyncConnection),
            mock.patch.object(Session, "close", keep_or_close),
        ):
            yield

    def processes(self, database: str) -> list[int]:
        """Return the processes of the server that belong to the kept sessions of a database."""
        return [pgconn.backend_pid for _, pgconn in self._idle[database]]

    def close(self, database: str) -> None:
        """Close the kept sessions of a database."""
        for _, pgconn in self._idle.pop(database, ()):
            pgconn.finish()

    def _take(self, options: dict[str, Any]) -> Any:
        # A forked child must not use the sessions of its parent.
        idle = self._idle[options["dbname"]] if os.getpid() == self._process else []
        while fitting := [kept for kept in idle if kept[0] == options]:
            idle.remove(fitting[-1])
            pgconn = fitting[-1][1]
            # The server says nothing to an idle session, unless it ends it.
            if not select([pgconn.socket], [], [], 0)[0]:
                return pgconn
            pgconn.finish()
        return None

    def _keep(self, options: dict[str, Any], pgconn: Any) -> bool:
        """Reset a session and keep it. Returns ``False`` if it cannot be used again."""
        if os.getpid() != self._process or pgconn.transaction_status != pq.TransactionStatus.IDLE:
            return False
        try:
            if pgconn.exec_(_RESET).status != pq.ExecStatus.COMMAND_OK:
                return False
        except OperationalError:
            return False
        while pgconn.notifies():
            pass
        self._idle[options["dbname"]].append((options, pgconn))
        return True

"""A connection to the server, and how it runs statements.

Statements go to libpq directly. psycopg's cursors take twice the time, and cannot be used by threads and event loops in
turn.
"""

from __future__ import annotations

import itertools
import math
import os
import re
import socket
import weakref
from collections.abc import Iterator, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Any

import psycopg
from psycopg.adapt import AdaptersMap, PyFormat, Transformer
from psycopg.pq import ConnStatus, DiagnosticField, ExecStatus, TransactionStatus
from psycopg.types.array import ListDumper
from psycopg.types.bool import BoolDumper, BoolLoader
from psycopg.types.numeric import Int8Dumper, IntLoader
from psycopg.types.string import StrDumperUnknown, TextLoader

from rota.core import forks
from rota.core.clock import monotonic
from rota.engines.base.driving import Reply, Waits
from rota.engines.base.pool import FINISHING_LIMIT, IDLE_LIMIT
from rota.engines.base.statements import Statement

# Preparing takes a round trip, so it is worth it only for statements that are used often.
_USES_BEFORE_PREPARING = 5
_IN_TRANSACTION = (TransactionStatus.INTRANS, TransactionStatus.INERROR)


class PlainTypes:
    """How values are written and read, whatever the program has registered with psycopg.

    Each int has the same type, and text has none, so that functions are found whatever the values are.
    """

    connection = None
    adapters = AdaptersMap(psycopg.adapters)


for _python_type, _dumper in (int, Int8Dumper), (str, StrDumperUnknown), (bool, BoolDumper), (list, ListDumper):
    PlainTypes.adapters.register_dumper(_python_type, _dumper)
for _type, _loader in ("int8", IntLoader), ("int4", IntLoader), ("text", TextLoader), ("bool", BoolLoader):
    PlainTypes.adapters.register_loader(_type, _loader)


@lru_cache(maxsize=1024)
def number_parameters(text: str, arrays: tuple[str | None, ...] = ()) -> str:
    """Return a statement with ``$1`` and so on in place of ``%s``.

    ``arrays`` has the type of each value that is an array as text, for drivers that would expect a list.
    """
    numbers = itertools.count(1)

    def parameter(match: re.Match[str]) -> str:
        if match[0] == "%%":
            return "%"
        number = next(numbers)
        array = arrays[number - 1] if arrays else None
        return f"${number}" if array is None else f"${number}::text::{array}"

    return re.sub("%[s%]", parameter, text)


class Session:
    """One connection. Only one operation uses it at a time."""

    __slots__ = (
        "__weakref__",
        "_prepared",
        "_process",
        "_reply",
        "_types",
        "_uses",
        "answered",
        "connection",
        "is_protected",
        "pgconn",
        "reads_committed",
        "use_until",
        "used_at",
    )

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.pgconn = connection.pgconn
        self.used_at = monotonic()
        self.use_until = math.inf
        self._uses: dict[bytes, int] = {}
        self._prepared: dict[bytes, bytes] = {}
        self.answered = False
        """Whether the server had answered the last statement before the connection was lost."""
        self.is_protected: bool | None = None
        """Whether ids cannot repeat on this connection (C10). Its first operation finds out. On a standby, this is not
        known before it is promoted."""
        self.reads_committed = True
        """Whether the isolation level of its transactions is READ COMMITTED if they do not name another one."""
        self._reply = Reply(self.pgconn, sending=False)
        self._process = os.getpid()
        _sessions.add(self)
        self._types = Transformer(PlainTypes)

    def execute(self, statement: Statement, text: bytes, values: Sequence[Any], *, prepare: bool = False) -> Waits[Any]:
        """Run a statement, and return its rows or the number of rows that it changed.

        ``prepare``: the server may keep the statement prepared, which saves it about a fifth of the time. Errors of the
        server are raised as psycopg's.
        """
        result = yield from self.send(text, values, prepare=prepare)
        if not statement.returns_rows:
            return result.command_tuples or 0
        self._types.set_pgresult(result)
        return self._types.load_rows(0, result.ntuples, tuple)

    def send(self, text: bytes, values: Sequence[Any] = (), *, prepare: bool = False) -> Waits[Any]:
        """Run a statement and return libpq's result."""
        pgconn, types = self.pgconn, self._types
        self.answered = False
        if not values:
            pgconn.send_query_params(text, None)
            return (yield from self._receive())
        written = types.dump_sequence(values, [PyFormat.TEXT] * len(values))
        name = None
        if prepare:
            name = self._prepared.get(text) or (yield from self._prepare(text, types.types))
        if name is None:
            pgconn.send_query_params(text, written, types.types)
        else:
            pgconn.send_query_prepared(name, written)
        return (yield from self._receive())

    def _prepare(self, text: bytes, types: Sequence[int] | None) -> Waits[bytes | None]:
        """Return the name of the prepared statement, or ``None`` if the statement was used only a few times."""
        uses = self._uses[text] = self._uses.get(text, 0) + 1
        if uses < _USES_BEFORE_PREPARING:
            return None
        # A pooler may give the session of the server to other clients of Rota. For them, a name must mean the same.
        name = b"rota_" + blake2b(text + repr(types).encode(), digest_size=12).hexdigest().encode()
        self.pgconn.send_prepare(name, text, types)
        try:
            yield from self._receive()
        except psycopg.errors.DuplicatePreparedStatement:
            pass
        self._prepared[text] = name
        return name

    def _receive(self) -> Waits[Any]:
        """Return the result of the statement that was sent."""
        pgconn = self.pgconn
        while pgconn.flush():
            yield Reply(pgconn, sending=True)
            pgconn.consume_input()
        result = None
        while True:
            while pgconn.is_busy():
                yield self._reply
                pgconn.consume_input()
            # The result is final when the next one is None, because the server commits before it says that it is ready.
            following = pgconn.get_result()
            if following is None:
                break
            result = following
            if result.status != ExecStatus.FATAL_ERROR:
                self.answered = True
            elif result.error_field(DiagnosticField.SEVERITY_NONLOCALIZED) != b"ERROR":
                # The server ends the session, so there is nothing more to read.
                break
        if result is None:
            raise psycopg.OperationalError("the server closed the connection")
        if result.status == ExecStatus.FATAL_ERROR:
            raise psycopg.errors.error_from_result(result)
        return result

    def notifications(self, seconds: float) -> Iterator[str]:
        """Wait for notifications, at most for ``seconds``, and return their payloads."""
        self._reply.wait(seconds)
        self.pgconn.consume_input()
        while (notification := self.pgconn.notifies()) is not None:
            yield notification.extra.decode(errors="replace")

    def is_closed(self) -> bool:
        """Return whether the connection was closed, by either side."""
        closed: bool = self.pgconn.status != ConnStatus.OK
        return closed

    def is_idle(self) -> bool:
        """Return whether no statement and no transaction is open."""
        idle: bool = self.pgconn.transaction_status == TransactionStatus.IDLE
        return idle

    def is_alive(self) -> bool:
        """Return whether an idle connection can still be used, without a round trip."""
        pgconn = self.pgconn
        now = monotonic()
        if self.is_closed() or now - self.used_at > IDLE_LIMIT or now > self.use_until:
            return False
        if not self._reply.has_come():
            return True
        # The server has sent a notice or a parameter, or it has ended the session.
        try:
            pgconn.consume_input()
        except psycopg.Error:
            return False
        return not self.is_closed() and not self._reply.has_come()

    def finish_statement(self) -> None:
        """Read the reply to a statement that was interrupted in this thread. Closes the connection if none comes."""
        pgconn = self.pgconn
        give_up_at = monotonic() + FINISHING_LIMIT
        try:
            while pgconn.transaction_status == TransactionStatus.ACTIVE:
                pgconn.flush()
                pgconn.consume_input()
                if not pgconn.is_busy():
                    pgconn.get_result()
                elif monotonic() < give_up_at:
                    self._reply.wait(give_up_at - monotonic())
                else:
                    self.close()
        except psycopg.Error:
            self.close()

    def stop(self) -> None:
        """End what an interrupted operation has left: a running statement, an open transaction."""
        self.finish_statement()
        if self.pgconn.transaction_status in _IN_TRANSACTION:
            self.pgconn.exec_(b"ROLLBACK")

    def shut_down(self) -> None:
        """End the connection from another thread. The thread that waits for the server wakes up with an error."""
        try:
            with socket.socket(fileno=os.dup(self.pgconn.socket)) as end:
                end.shutdown(socket.SHUT_RDWR)
        except (OSError, psycopg.Error):
            # The other thread has closed it.
            pass

    def close(self) -> None:
        """Close the connection. The server rolls back an open transaction."""
        if self._process == os.getpid():
            self.pgconn.finish()

    def forked(self) -> None:
        """Close the socket in a forked child, and send nothing, because the session belongs to the parent."""
        if self._process != os.getpid() and not self.is_closed():
            os.close(self.pgconn.socket)


_sessions: weakref.WeakSet[Session] = weakref.WeakSet()


def _forked() -> None:
    for session in list(_sessions):
        session.forked()


forks.in_child(_forked)

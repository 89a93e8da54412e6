"""Runs the operations of an engine on connections of its pool.

A statement that failed because of a conflict changed nothing, so it is repeated. If the connection was lost, the
statement is repeated only if it reads or if it certainly did not commit. Otherwise the caller gets ``OutcomeUnknown``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import psycopg

from rota.core.clock import monotonic
from rota.engines.base.driving import Waits
from rota.engines.base.executor import PoolRunner, pause_after
from rota.engines.base.pool import Place, Pool
from rota.engines.base.statements import Statement
from rota.engines.postgres.connection import Connector
from rota.engines.postgres.errors import CONFLICTS, NOT_PREPARED, Failures, changed_nothing, is_lost
from rota.engines.postgres.sessions import Session, number_parameters
from rota.errors import EngineUnavailable

# How often a statement is tried that meets conflicts.
_TRIES = 30

BEGIN = b"BEGIN ISOLATION LEVEL READ COMMITTED"
_ROLLBACK, _COMMIT = b"ROLLBACK", b"COMMIT"
# The first statement of each connection makes sure that ids and claim tokens do not repeat after the server came back
# without its newest commits (C10).
_START_SESSION = Statement(
    "SELECT {schema}.protect_counter(), current_setting('default_transaction_isolation') = 'read committed',"
    " pg_backend_pid()"
)
# A pooler keeps connections open while the server is replaced. So they are used only for so long, in seconds, which is
# less than it takes to start a server.
_LIFETIME_BEHIND_POOLER = 1.0


class Texts:
    """The texts of statements for one schema."""

    def __init__(self, schema: str) -> None:
        self._schema = schema
        self._known: dict[str, bytes] = {}

    def __call__(self, statement: Statement) -> bytes:
        """Return a statement as libpq takes it."""
        text = self._known.get(statement.text)
        if text is None:
            text = self._known[statement.text] = number_parameters(self.fill(statement.text)).encode()
        return text

    def fill(self, text: str) -> str:
        """Return a statement with the name of the schema, and ``%s`` for its parameters."""
        return text.replace("{schema}", f'"{self._schema}"')


class Runner(PoolRunner):
    """Runs operations. Each statement is a transaction of its own."""

    def __init__(self, connector: Connector, failures: Failures, texts: Texts) -> None:
        self._connector = connector
        self._failures = failures
        self._texts = texts
        self._prepares = True
        self.is_behind_pooler = False
        """Whether the newest connection leads to a pooler."""

    def execute(self, place: Place, statement: Statement, values: Sequence[Any], reads: bool) -> Waits[Any]:
        text = self._texts(statement)
        tries = 0
        was_lost = False
        while True:
            session = yield from self.connect(place, reads=reads)
            try:
                if session.reads_committed:
                    return (yield from session.execute(statement, text, values, prepare=self._prepares and not reads))
                return (yield from _execute_read_committed(session, statement, text, values))
            except psycopg.Error as error:
                if is_lost(error, session.is_closed()):
                    place.disconnect()
                    if not reads and not changed_nothing(error, session.answered):
                        raise self._failures.unknown(error) from self._failures.cause(error)
                    if was_lost:
                        raise self._failures.unavailable(error) from self._failures.cause(error)
                    was_lost = True
                    continue
                if self._prepares and error.sqlstate in NOT_PREPARED:
                    self._prepares = False
                    continue
                tries += 1
                if error.sqlstate not in CONFLICTS or tries == _TRIES:
                    raise self._failures.refused(error) from self._failures.cause(error)
            yield pause_after(tries)

    def connect_or_wait(self, pool: Pool, place: Place, *, reads: bool) -> Waits[Place]:
        """Connect a place and return it. If the server refuses that, wait for a connection that another one has."""
        tried: list[Place] = []
        try:
            while place.session is None:
                # It is kept here, so that the next one is another one.
                tried.append(place)
                if not pool.is_full():
                    try:
                        yield from self.connect(place, reads=reads)
                        return tried.pop()
                    except EngineUnavailable as error:
                        if error.lasting or not pool.note_refusal():
                            raise
                place = yield from pool.take()
            return place
        finally:
            for one in tried:
                pool.give(one)

    def connect(self, place: Place, *, reads: bool) -> Waits[Session]:
        """Return the connection of a place, or a new one if it cannot be used."""
        session: Session | None = place.session
        if session is None or not session.is_alive() or (session.is_protected is False and not reads):
            place.disconnect()
            session = yield from self._connector.session()
        elif session.is_protected is not None:
            return session
        try:
            ((session.is_protected, session.reads_committed, process),) = yield from session.execute(
                _START_SESSION, self._texts(_START_SESSION), ()
            )
            self.is_behind_pooler = process != session.pgconn.backend_pid
            if self.is_behind_pooler:
                session.use_until = monotonic() + _LIFETIME_BEHIND_POOLER
        except psycopg.Error as error:
            session.close()
            if session is place.session:
                # It was lost after the store had been opened on it.
                return (yield from self.connect(place, reads=reads))
            raise self._failures.refused(error) from self._failures.cause(error)
        place.session = session
        return session


def _execute_read_committed(session: Session, statement: Statement, text: bytes, values: Sequence[Any]) -> Waits[Any]:
    """Run a statement where the default is a stricter isolation, in which functions cannot look again."""
    yield from session.send(BEGIN)
    try:
        reply = yield from session.execute(statement, text, values)
    except psycopg.Error:
        if not session.is_closed():
            yield from session.send(_ROLLBACK)
        raise
    yield from session.send(_COMMIT)
    return reply

"""Operations on the caller's own connection to the store's database (X4)."""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import psycopg
from psycopg.pq import TransactionStatus

from rota.engines.base.adapters import CallerConnection, CallersTransaction, recognise, wrong_engine
from rota.engines.base.driving import Interrupt
from rota.engines.base.statements import Statement, Steps, rewrite
from rota.engines.postgres.arrays import Array
from rota.engines.postgres.sessions import PlainTypes, number_parameters
from rota.engines.postgres.transaction import TransactionOperations
from rota.errors import RotaError, TransactionError

if TYPE_CHECKING:
    from rota.engines.postgres.engine import PostgresEngine

T = TypeVar("T")

_DRIVERS = ("psycopg", "psycopg2", "asyncpg")
# These say that the connection cannot do this now, for example because another statement is running on it.
_MISUSES = {"InterfaceError", "ProgrammingError"}
_ENCODINGS = (b"UTF8", b"SQL_ASCII")

# The database, the running server and the schema that a connection leads to. A copy of the database differs in the
# start of its server.
LOCATION = Statement(
    "SELECT current_database()::text, extract(epoch FROM pg_postmaster_start_time())::text,"
    " to_regclass('{schema}.jobs')::oid::bigint"
)
# Where connections lead, by the driver's own object and the schema, because asking takes a round trip.
_locations: weakref.WeakKeyDictionary[Any, dict[str, tuple[Any, ...]]] = weakref.WeakKeyDictionary()


class PlainCursor(psycopg.Cursor[Any]):
    """A cursor that ignores the types that the program has registered."""

    adapters = PlainTypes.adapters


class PlainAsyncCursor(psycopg.AsyncCursor[Any]):
    """The same for asyncio."""

    adapters = PlainTypes.adapters


class PsycopgConnection(CallerConnection):
    """A ``psycopg.Connection`` or ``AsyncConnection``."""

    advice = "write with connection.transaction()"

    def check(self) -> None:
        if self.given.closed and not self.given.broken:
            raise TransactionError("tx= cannot be used here: the connection is closed")
        parameter = self.given.pgconn.parameter_status
        if parameter(b"server_encoding") == b"SQL_ASCII" and parameter(b"client_encoding") not in _ENCODINGS:
            raise TransactionError(
                f"tx= is a connection with the client_encoding {self.given.info.encoding}, but the database stores "
                "bytes as they come: use UTF8"
            )

    def execute(self, statement: Statement, values: Sequence[Any]) -> Any:
        cursor = PlainCursor(self.given, row_factory=psycopg.rows.tuple_row)
        cursor.execute(statement.text.encode(), values)
        return cursor.fetchall() if statement.returns_rows else cursor.rowcount

    async def execute_async(self, statement: Statement, values: Sequence[Any]) -> Any:
        cursor = PlainAsyncCursor(self.given, row_factory=psycopg.rows.tuple_row)
        await cursor.execute(statement.text.encode(), values)
        return await cursor.fetchall() if statement.returns_rows else cursor.rowcount


class AsyncpgConnection(CallerConnection):
    """An ``asyncpg.Connection``, or one of a pool."""

    advice = "write async with connection.transaction()"
    numbers_parameters = True

    @property
    def driver(self) -> Any:
        # A pool lends an object that stands for the connection.
        return getattr(self.given, "_con", self.given)

    async def execute_async(self, statement: Statement, values: Sequence[Any]) -> Any:
        return await self.given.fetch(statement.text, *values)


class AdoptedConnection(CallersTransaction, TransactionOperations):
    """The caller's connection. Rota never commits, rolls back or retries on it."""

    def __init__(self, engine: PostgresEngine, caller: CallerConnection) -> None:
        super().__init__(engine)
        self._caller = caller
        self.connection = caller.given
        self.on_commit = caller.on_commit

    def run(self, steps: Steps[T], *, reads: bool) -> T:
        """Run an operation."""
        try:
            here = self._caller.run(self._locate())
            if here != self.engine.location:
                # The schema may have been created anew since then.
                here = self._caller.run(self._locate(again=True))
                if here != self.engine.location and here != self.engine.locate():
                    raise self._elsewhere(here)
            return self._caller.run(rewrite(steps, self._write))
        except Exception as error:
            raise self._translate(error) from self.engine.failures.cause(error)

    async def run_async(self, steps: Steps[T], *, reads: bool) -> tuple[T, Interrupt]:
        """Run an operation on a connection for asyncio."""
        try:
            here = await self._caller.run_async(self._locate())
            if here != self.engine.location:
                here = await self._caller.run_async(self._locate(again=True))
                if here != self.engine.location and here != await self.engine.call_async(self.engine.locate):
                    raise self._elsewhere(here)
            return await self._caller.run_async(rewrite(steps, self._write)), Interrupt()
        except Exception as error:
            raise self._translate(error) from self.engine.failures.cause(error)

    def _locate(self, *, again: bool = False) -> Steps[tuple[Any, ...]]:
        """Return where the connection leads, and make sure that a transaction is open. ``again``: ask in any case."""
        caller = self._caller
        caller.check()
        driver = caller.driver
        # Programs have subclasses of their own.
        if not any(kind.__module__.partition(".")[0] in _DRIVERS for kind in type(driver).__mro__):
            raise wrong_engine(caller.given, self.engine.url)
        locations = _locations.setdefault(driver, {})
        known = None if again else locations.get(self.engine.schema)
        if known is not None and _is_in_transaction(driver):
            return known
        # Most drivers begin a transaction with the first statement.
        (row,) = yield Statement(self.engine.texts.fill(LOCATION.text)), ()
        if not _is_in_transaction(driver):
            raise TransactionError(
                "tx= is a connection in autocommit mode and in no transaction, so each statement would be committed "
                f"by itself: {caller.advice}"
            )
        found = tuple(value.decode() if isinstance(value, bytes) else value for value in row)
        locations[self.engine.schema] = found
        return found

    def _write(self, statement: Statement, values: Sequence[Any]) -> tuple[Statement, Sequence[Any]]:
        """Return a statement as the driver takes it."""
        text = self.engine.texts.fill(statement.text)
        if self._caller.numbers_parameters:
            arrays = tuple(value.type if isinstance(value, Array) else None for value in values)
            text = number_parameters(text, arrays)
        return statement._replace(text=text), values

    def _elsewhere(self, here: tuple[Any, ...]) -> RotaError:
        return TransactionError(
            f"tx= is a connection to the database {here[0]!r} of another server, or without the store's schema, but "
            f"the store is {self.engine.url}: only in one database can both be committed together"
        )

    def _translate(self, error: Exception) -> Exception:
        original = getattr(error, "orig", None) or error
        failures = self.engine.failures
        if isinstance(original, UnicodeError):
            return failures.misused(original)
        if type(original).__module__.partition(".")[0] not in (*_DRIVERS, "sqlalchemy") and not isinstance(
            original, OSError
        ):
            return error
        if getattr(original, "sqlstate", None) is None and _MISUSES & {
            kind.__name__ for kind in type(original).__mro__
        }:
            return failures.misused(original)
        return failures.in_transaction(original, lost=False)


def adopt(engine: PostgresEngine, given: Any, *, asynchronous: bool) -> AdoptedConnection:
    """Return operations on a connection. Raises ``TypeError`` if it cannot lead to PostgreSQL."""
    drivers: dict[str, type[CallerConnection]] = {"psycopg": PsycopgConnection, "asyncpg": AsyncpgConnection}
    return AdoptedConnection(engine, recognise(given, drivers, engine.url, asynchronous=asynchronous))


def _is_in_transaction(driver: Any) -> bool:
    """Return whether a connection of psycopg, psycopg2 or asyncpg has an open transaction, also one that failed."""
    if hasattr(driver, "is_in_transaction"):
        return bool(driver.is_in_transaction())
    pgconn = getattr(driver, "pgconn", None)
    status = driver.info.transaction_status if pgconn is None else pgconn.transaction_status
    return bool(status != TransactionStatus.IDLE)

"""Makes connections, and refuses servers that cannot keep the contract."""

from __future__ import annotations

import re
from typing import Any

import psycopg

from rota.engines.base.driving import Waits
from rota.engines.postgres.address import Address
from rota.engines.postgres.errors import Failures
from rota.engines.postgres.sessions import Session
from rota.errors import EngineUnavailable, RotaError

OLDEST = 140000
# Other databases use the protocol and the words of PostgreSQL, but their locks, sequences or notifications differ.
_VERSION = re.compile(
    r"PostgreSQL \d+(\.\d+|devel|beta\d+|rc\d+)*( \((?!Greenplum|openGauss)[^)]*\))? on (?!.*(Redshift|materialized))"
)
# SQL_ASCII stores bytes as they come.
_ENCODINGS = (b"UTF8", b"SQL_ASCII")


class QuietConnection(psycopg.Connection[Any]):
    """A connection that an interrupted operation can lose. psycopg closes it then, and would also warn."""

    def __del__(self, *_: object) -> None: ...


class QuietAsyncConnection(psycopg.AsyncConnection[Any]):
    """The same for asyncio."""

    def __del__(self, *_: object) -> None: ...


class Connector:
    """Makes the connections of one engine. They commit each statement by itself."""

    def __init__(self, address: Address, failures: Failures, connect_timeout: float) -> None:
        self._failures = failures
        self._options: dict[str, Any] = {
            "connect_timeout": max(1, round(connect_timeout)),
            **address.options,
            "client_encoding": "UTF8",
            "autocommit": True,
            # A prepared statement belongs to a session of the server, and a pooler may change that.
            "prepare_threshold": None,
        }

    def connect(self) -> Any:
        """Return a ``psycopg.Connection``."""
        try:
            return self._checked(QuietConnection.connect(**self._options))
        except (psycopg.Error, OSError, UnicodeError) as error:
            raise self._failures.unavailable(error) from self._failures.cause(error)

    async def connect_async(self) -> Any:
        """Return a ``psycopg.AsyncConnection``, without blocking the event loop."""
        try:
            return self._checked(await QuietAsyncConnection.connect(**self._options))
        except (psycopg.Error, OSError, UnicodeError) as error:
            raise self._failures.unavailable(error) from self._failures.cause(error)

    def _checked(self, connection: Any) -> Any:
        version = connection.pgconn.server_version
        encoding = connection.pgconn.parameter_status(b"server_encoding")
        reason = None
        if version < OLDEST:
            reason = (
                f"PostgreSQL {version // 10_000}.{version % 10_000} is too old, Rota needs {OLDEST // 10_000} or newer"
            )
        elif encoding is not None and encoding not in _ENCODINGS:
            reason = (
                f"the database stores text in {encoding.decode()}, which cannot hold all characters; create it with "
                "ENCODING 'UTF8'"
            )
        if reason is not None:
            connection.pgconn.finish()
            raise EngineUnavailable(f"{self._failures.shown}: {reason}", lasting=True)
        return connection

    def session(self) -> Waits[Session]:
        """Return a new session."""
        connecting = _Connecting(self)
        yield connecting
        if connecting.failure is not None:
            raise connecting.failure
        assert connecting.connection is not None
        return Session(connecting.connection)


class _Connecting:
    """Wait until a connection was made, or could not be made."""

    critical = False

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self.connection: Any = None
        self.failure: RotaError | None = None

    def wait(self, limit: float | None) -> None:
        try:
            self.connection = self._connector.connect()
        except RotaError as error:
            self.failure = error

    async def wait_async(self, limit: float | None) -> None:
        try:
            self.connection = await self._connector.connect_async()
        except RotaError as error:
            self.failure = error

    def abandon(self) -> None: ...


def check_product(version: str, shown: str) -> None:
    """Refuse a database that only resembles PostgreSQL. ``version`` is what its function ``version()`` returns."""
    if not _VERSION.match(version):
        raise EngineUnavailable(
            f"{shown} is {version.partition(',')[0]!r}, which only resembles PostgreSQL: Rota needs PostgreSQL itself, "
            "because it depends on how its locks, sequences and notifications work",
            lasting=True,
        )

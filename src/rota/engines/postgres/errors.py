"""PostgreSQL's errors as errors of Rota (E)."""

from __future__ import annotations

import psycopg

from rota.engines.base.errors import ServerFailures
from rota.errors import (
    EngineBusy,
    EngineFull,
    EngineUnavailable,
    RotaError,
    SchemaMismatch,
    TransactionAborted,
    TransactionError,
)

# serialization_failure, deadlock_detected: nothing happened, and the same statement may succeed now.
CONFLICTS = frozenset({"40001", "40P01"})
READ_ONLY = "25006"
# invalid_sql_statement_name: a pooler has switched to a session of the server that lacks the prepared statement.
# feature_not_supported: a migration has changed the columns of its result.
NOT_PREPARED = frozenset({"26000", "0A000"})
LOCK_NOT_AVAILABLE = "55P03"
_NO_RIGHT = "42501"
# query_canceled, by a statement_timeout.
_CANCELED = "57014"
# disk_full, out_of_memory, configuration_limit_exceeded.
_FULL = frozenset({"53100", "53200", "53400"})
# undefined_table, undefined_function, undefined_column, invalid_schema_name.
_NO_SCHEMA = frozenset({"42P01", "42883", "42703", "3F000"})
# admin_shutdown, crash_shutdown, cannot_connect_now, database_dropped, idle_session_timeout.
_SESSION_ENDS = frozenset({"57P01", "57P02", "57P03", "57P04", "57P05"})
# A session that ends in good order sends these before it would commit: admin_shutdown, idle_session_timeout,
# idle_in_transaction_session_timeout, transaction_timeout.
_ORDERLY_ENDS = frozenset({"57P01", "57P05", "25P03", "25P04"})
# Errors of the connection, the operator, the system and the server, or of a pooler. They answer no statement.
_NO_ANSWERS = ("08", "57P", "58", "XX")


def is_lost(error: psycopg.Error, closed: bool) -> bool:
    """Return whether the connection cannot be used any more.

    A server that became read-only would stay so for this connection, as after a failover.
    """
    return closed or error.sqlstate in _SESSION_ENDS or error.sqlstate == READ_ONLY


def changed_nothing(error: psycopg.Error, answered: bool) -> bool:
    """Return whether a statement certainly did not commit, although its connection was lost."""
    code = error.sqlstate or "08"
    refused = error.diag.severity_nonlocalized == "ERROR" and not code.startswith(_NO_ANSWERS)
    return refused or (not answered and code in _ORDERLY_ENDS)


class Failures(ServerFailures):
    """Makes the errors for one address and schema."""

    def __init__(self, shown: str, schema: str, secrets: tuple[str, ...]) -> None:
        super().__init__(shown, secrets)
        self._schema = schema

    def read_message(self, error: BaseException) -> str:
        """Return the driver's main message, which quotes no rows, and the code."""
        message = error.diag.message_primary if isinstance(error, psycopg.Error) else None
        code = getattr(error, "sqlstate", None)
        return (message or super().read_message(error)) + (f" ({code})" if code else "")

    def refuses_password(self, error: BaseException) -> bool:
        """Return whether the server has refused the password, or needs one.

        libpq has no code for this, so it is not found in the messages of a server that speaks another language.
        """
        needs_password = isinstance(error, psycopg.Error) and error.pgconn is not None and error.pgconn.needs_password
        return needs_password or "password authentication failed" in str(error)

    def aborted(self, error: BaseException) -> RotaError:
        """The database aborted a transaction."""
        return TransactionAborted(f"{self.describe(error)}: the transaction is rolled back, run it again")

    def misused(self, error: BaseException) -> RotaError:
        """The caller's connection, or its transaction, cannot be used."""
        return TransactionError(f"{self.describe(error)}: tx= cannot be used here")

    def in_transaction(self, error: BaseException, *, lost: bool) -> RotaError:
        """A statement failed in a transaction, which can only be rolled back now."""
        code = getattr(error, "sqlstate", None)
        if code == READ_ONLY:
            return self.misused(error)
        if not lost and code in _FULL | _NO_SCHEMA | {_NO_RIGHT, LOCK_NOT_AVAILABLE}:
            return self.refused(error)
        return self.aborted(error)

    def refused(self, error: BaseException) -> RotaError:
        """The server answered with an error, so the statement changed nothing."""
        code = getattr(error, "sqlstate", None)
        text = self.describe(error)
        if code in CONFLICTS:
            return EngineBusy(f"{text}: other sessions changed the same rows all the time, nothing was changed")
        if code == LOCK_NOT_AVAILABLE:
            return EngineBusy(
                f"{text}: another transaction has locked what this call changes, so nothing was changed; rota doctor "
                "finds one that stays open",
                pinned=True,
            )
        if code == _CANCELED:
            return EngineBusy(f"{text}: nothing was changed")
        if code in _FULL:
            return EngineFull(f"{text}: the server has no room left, nothing was stored")
        if code in _NO_SCHEMA:
            return SchemaMismatch(
                f"{text}: the schema {self._schema!r} does not fit this version of Rota; run: rota migrate --url URL"
            )
        if code == _NO_RIGHT:
            return EngineUnavailable(
                f"{text}: the role lacks a right (see the roles in the guide), nothing was changed", lasting=True
            )
        return self.unavailable(error)

    def cause(self, error: BaseException) -> BaseException | None:
        """Return the driver's error as the cause of Rota's, or ``None`` if a traceback would show a secret."""
        words = f"{error} {error.__cause__} {error.__context__}"
        return None if any(secret in words for secret in self._secrets) else error

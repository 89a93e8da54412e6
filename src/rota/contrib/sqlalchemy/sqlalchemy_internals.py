"""The private names of SQLAlchemy that Rota depends on. A missing one raises `RuntimeError`."""

from __future__ import annotations

from functools import partial

from sqlalchemy import Connection, GenerativeSelect
from sqlalchemy.orm import Session, SessionTransaction

from rota.utils import private_names

_read = partial(private_names.read, "SQLAlchemy")


def connections_of(transaction: SessionTransaction) -> list[Connection]:
    """Return the connections that a session's transaction has begun.

    The public `Session.connection` would open one, and the `after_begin` event misses those that a middleware has used
    before it yields the session.
    """
    # Each connection is listed twice: under itself and under its engine.
    return list(dict.fromkeys(connection for connection, *_ in _read(transaction, "_connections").values()))


def is_in_with_block(session: Session) -> bool:
    """Return whether a `with session.begin()` block is open.

    The public `SessionTransaction.origin` is also `BEGIN` if `begin_nested` has started the transaction.
    """
    return _read(session, "_trans_context_manager") is not None


def locks_rows(statement: GenerativeSelect) -> bool:
    """Return whether `with_for_update` was called. The SQL does not tell, since each database has its own syntax."""
    return _read(statement, "_for_update_arg") is not None


def is_autocommit(connection: Connection) -> bool:
    """Return whether each statement commits by itself. The public `get_isolation_level` never reports `AUTOCOMMIT`."""
    return bool(_read(connection, "_is_autocommit_isolation")())

"""Turns the errors of SQLite into those of Rota (E)."""

from __future__ import annotations

import errno
import os
import sqlite3

from rota.errors import (
    EngineBusy,
    EngineFull,
    EngineUnavailable,
    OutcomeUnknown,
    RotaError,
    TransactionAborted,
    TransactionError,
)

# The low byte of an extended code is its primary code.
_PRIMARY = 0xFF
_BUSY = frozenset({sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED})
# Trying again does not help until a person repairs the file or changes its rights.
_LASTING = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH})
# The same for creating a file. Other errors pass, such as a lack of descriptors or space.
_LASTING_ERRNOS = frozenset(
    {
        errno.EACCES,
        errno.EPERM,
        errno.EROFS,
        errno.ENOENT,
        errno.ENOTDIR,
        errno.EISDIR,
        errno.ENAMETOOLONG,
        errno.ELOOP,
    }
)


def code_of(error: sqlite3.Error) -> int | None:
    """Return the primary result code, or ``None`` if the error comes from the driver itself."""
    code: int | None = getattr(error, "sqlite_errorcode", None)
    return None if code is None else code & _PRIMARY


def is_busy(error: sqlite3.Error) -> bool:
    """Return whether another try may succeed."""
    return code_of(error) in _BUSY


def is_too_old(error: sqlite3.Error) -> bool:
    """Return whether others wrote since this transaction first read, so that it can never write."""
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY_SNAPSHOT


def translate(error: sqlite3.Error, path: str, *, committing: bool = False) -> RotaError:
    """Return the error to raise instead. ``committing``: it comes from COMMIT, so its outcome may be unknown."""
    code = code_of(error)
    name = getattr(error, "sqlite_errorname", None) or type(error).__name__
    text = f"{path}: {error} ({name})"
    if code in _BUSY and "statements in progress" in str(error):
        return TransactionError(
            f"{text}: a statement of yours on this connection that writes has rows left (RETURNING): fetch them first"
        )
    if code in _BUSY:
        return EngineBusy(
            f"{text}: another process or connection has the lock, so nothing was changed: try again when its "
            "transaction has ended, or pass that as tx= if it is yours"
        )
    if code == sqlite3.SQLITE_FULL:
        return EngineFull(f"{text}: the disk or the file's page limit is full, so nothing was stored")
    if committing and code == sqlite3.SQLITE_CONSTRAINT:
        # SQLite checks deferred foreign keys of the application's tables before it writes anything.
        return TransactionAborted(f"{text}: the transaction was rolled back, run it again")
    if committing:
        return OutcomeUnknown(
            f"{text} while committing: the change may or may not be stored; repeat it with a key to be safe"
        )
    if code == sqlite3.SQLITE_NOTADB:
        return EngineUnavailable(
            f"{text}: give the path of a Rota database, or of a file that does not exist yet", lasting=True
        )
    if code == sqlite3.SQLITE_CANTOPEN and _is_forbidden(path):
        return EngineUnavailable(
            f"{text}: give the path of a file that this user may read and write (Rota creates files for their owner)",
            lasting=True,
        )
    advice = (
        "; this user must have the right to write the file and its folder" if code == sqlite3.SQLITE_READONLY else ""
    )
    return EngineUnavailable(f"{text}: nothing was changed{advice}", lasting=code in _LASTING)


def cannot_create(error: OSError, path: str) -> RotaError:
    """Return the error for a file that could not be created."""
    return EngineUnavailable(f"{path} cannot be created: {error.strerror}", lasting=error.errno in _LASTING_ERRNOS)


def _is_forbidden(path: str) -> bool:
    """Return whether this user may not open the path. SQLite has the same code for a lack of descriptors."""
    return os.path.exists(path) and (not os.path.isfile(path) or not os.access(path, os.R_OK | os.W_OK))

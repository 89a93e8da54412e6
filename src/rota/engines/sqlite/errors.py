"""Translation of `sqlite3` exceptions into Rota's."""

import errno
import os
import sqlite3

from rota import errors

OWN_LOCK_ADVICE = "try again once that transaction has ended (if it is yours, only calls that take tx= can join it)"
PERMANENT_CODES = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH)
TRANSIENT_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOSPC, errno.ENOMEM, errno.EDQUOT, errno.EIO)


def primary_code(error: sqlite3.Error) -> int:
    """Return SQLite's primary result code, or 0 if the error came from Python's driver."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def is_busy(error: sqlite3.Error) -> bool:
    """Return whether another connection holds a conflicting lock."""
    return primary_code(error) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)


def is_stale_snapshot(error: sqlite3.Error) -> bool:
    """Return whether the connection cannot write because others have committed since its first read."""
    return getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_BUSY_SNAPSHOT


def translate(error: sqlite3.Error, path: str, *, committing: bool = False) -> errors.RotaError:
    """Return the Rota exception for a driver error. Pass `committing=True` if `COMMIT` raised it."""
    code = primary_code(error)
    summary = f"{path}: {error} ({getattr(error, 'sqlite_errorname', type(error).__name__)})"
    if is_busy(error) and "statements in progress" in str(error):
        return errors.TransactionError(f"{summary}: fetch the remaining rows of your RETURNING statement first")
    if is_busy(error):
        return errors.EngineBusy(
            f"{summary}: another connection holds the write lock, so nothing was changed: {OWN_LOCK_ADVICE}"
        )
    if code == sqlite3.SQLITE_FULL:
        return errors.EngineFull(f"{summary}: nothing was stored: free some disk space, or raise max_page_count")
    if committing and code == sqlite3.SQLITE_CONSTRAINT:
        # A deferred foreign key in the application's tables failed, before anything was written.
        return errors.TransactionAborted(f"{summary}: the transaction was rolled back: correct the rows it writes")
    if committing:
        return errors.OutcomeUnknown(f"{summary}: the commit may or may not have succeeded")
    if code == sqlite3.SQLITE_NOTADB:
        return errors.EngineUnavailable(
            f"{summary}: use the path of a SQLite database or of a new file", permanent=True
        )
    # SQLite reports a temporary lack of file descriptors with the same code.
    if code == sqlite3.SQLITE_CANTOPEN and os.path.exists(path) and not os.access(path, os.R_OK | os.W_OK):
        return errors.EngineUnavailable(
            f"{summary}: this user needs read and write permission (Rota creates files with mode 0600)", permanent=True
        )
    if code == sqlite3.SQLITE_READONLY:
        return errors.EngineUnavailable(f"{summary}: this user needs write permission for the file and its directory")
    return errors.EngineUnavailable(f"{summary}: nothing was changed", permanent=code in PERMANENT_CODES)

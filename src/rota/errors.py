"""The errors of Rota (E). Errors of database drivers become one of these."""

from __future__ import annotations

import copyreg
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from rota.client.records import JobRecord


def reduce_error(error: BaseException) -> tuple[Any, ...]:
    """Return how to copy or unpickle an error, also in another process.

    By default, Python would call the constructor with the message.
    """
    return copyreg.__newobj__, (type(error), *error.args), error.__dict__  # type: ignore[attr-defined]


class RotaError(Exception):
    """The base of all errors of Rota. Wrong arguments raise ``TypeError`` or ``ValueError``."""

    __reduce__ = reduce_error


class PayloadError(RotaError):
    """A payload cannot be stored exactly as it is (P1), or a stored one cannot be decoded (P3)."""


class PayloadTooLarge(PayloadError):
    """A payload is longer than ``max_payload_bytes`` of the store (P2)."""


class DuplicateJob(RotaError):
    """Another job has the key, and ``on_conflict`` does not allow the call to return that job (Q15)."""

    def __init__(self, queue: str, key: str, job: int) -> None:
        super().__init__(
            f"job {job} of queue {queue!r} has the key {key!r}, so nothing was stored: use another key, or "
            "on_conflict='return'"
        )
        self.job = job
        """The id of the job that has the key."""


class JobDead(RotaError):
    """The job failed for good, so it has no result (Q16)."""

    def __init__(self, record: JobRecord, command: str | None = None) -> None:
        error = (record.last_error or "no error is known").rstrip().rpartition("\n")[2]
        super().__init__(
            f"job {record.id} of queue {record.queue!r} is dead ({record.reason}): {error}"
            + (f"\nSee all of it with: {command}" if command else "")
        )
        self.record = record
        """The job, with its last errors."""


class StoreClosed(RotaError):
    """The store was closed before or during the call (X8)."""


class LeaseLost(RotaError):
    """The claim was not valid any more when a call with ``tx=`` was to end or renew it (X3)."""


class TransactionError(RotaError):
    """A transaction was used in a wrong way (X1, X4)."""


class TransactionAborted(RotaError):
    """The database has aborted the transaction. Roll it back and run it again."""


class EngineUnavailable(RotaError):
    """The engine cannot be reached or opened. Nothing was changed."""

    lasting: bool = False
    """Whether another try would fail, too, for example because a folder is missing. ``False`` if this is not known."""

    def __init__(self, *args: object, lasting: bool = False) -> None:
        super().__init__(*args)
        if lasting:
            self.lasting = True


class OutcomeUnknown(RotaError):
    """The connection broke during the commit, so the change may have happened. Q15 shows how to repeat it safely."""


class EngineBusy(RotaError):
    """Another transaction had a lock for too long. Nothing was changed."""

    pinned: bool = False
    """Whether only this job is locked, so that others can be settled meanwhile (X2)."""

    def __init__(self, *args: object, pinned: bool = False) -> None:
        super().__init__(*args)
        if pinned:
            self.pinned = True


class EngineFull(RotaError):
    """The disk is full. Nothing was changed."""


class SchemaMismatch(RotaError):
    """The schema of the database does not fit to this version of Rota. The message says what to run."""

    def __init__(self, *args: object, sql: str = "") -> None:
        super().__init__(*args)
        self.sql = sql
        """The SQL that brings a PostgreSQL schema up to date."""

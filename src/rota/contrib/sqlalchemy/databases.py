"""Tells whether a session shares its database with a job's store, or with another session."""

from __future__ import annotations

import os
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, Text, cast, func, select
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, object_mapper

from rota.contrib.sqlalchemy.activity import Target, open_connections, release_connections
from rota.contrib.sqlalchemy.connections import TxState, count_writing_statements, read_status, sqlite_driver, sqlstate
from rota.errors import TransactionAborted, TransactionError
from rota.tasks.workflows.definitions import UsageError

MOVE_WRITES = "move those writes into a step, or after the last step or wait"
_INSUFFICIENT_PRIVILEGE = "42501"

# For each engine, the last store that we asked about, and whether it can write there. A test may swap the store.
_answers: WeakKeyDictionary[Engine, tuple[object, bool]] = WeakKeyDictionary()


def can_carry(job: Any, session: Session, written: list[Connection]) -> bool:
    """Return whether a job's ack or checkpoint can commit atomically with a session's writes on these connections."""
    # A session commits its connections one by one, in any order, so the ack could precede a commit that fails.
    if len(written) != 1:
        return False
    try:
        is_default_bind = session.get_bind().engine is written[0].engine  # Only that one serves `tx=session`.
    except UnboundExecutionError:
        return False
    return is_default_bind and _reaches_store(job, written[0])


def _reaches_store(job: Any, connection: Connection) -> bool:
    store_id = job.context.session.engine.store_id
    asked, answer = _answers.get(connection.engine, (None, False))
    if asked != store_id:
        answer = _try_store(job, connection)
        _answers[connection.engine] = store_id, answer
    return answer


def _try_store(job: Any, connection: Connection) -> bool:
    store = job.context.session
    try:
        queue = store.write_target(connection, is_async=False, read_only=True).bind(job.context.engine)
        if connection.dialect.name != "postgresql":
            queue.get(job.claim.id)
            return True
        with connection.begin_nested():  # Otherwise, a refusal would abort the transaction.
            queue.get(job.claim.id)
            # A role that only enqueues can read the job, but not settle it.
            table = func.format("%I.jobs", cast(store.engine.schema, Text))
            rights = [func.has_table_privilege(table, right) for right in ("UPDATE", "DELETE")]
            return all(connection.execute(select(*rights)).one())
    except TypeError:  # The store is in another kind of database.
        return False
    except (TransactionError, TransactionAborted) as error:
        if getattr(error, "wrong_database", False) or sqlstate(error.__cause__) == _INSUFFICIENT_PRIVILEGE:
            return False
        raise


def find_store_transactions(job: Any, target: Target) -> list[Connection]:
    """Return the connections that have a transaction open in the store's SQLite file."""
    return [
        connection
        for connection in open_connections(target)
        if (driver := sqlite_driver(connection)) and driver.in_transaction and _reaches_store(job, connection)
    ]


def has_written_to_store(job: Any, target: Target) -> bool:
    """Return whether uncommitted writes hold the lock of the store's SQLite file, even if they have matched no row."""
    return any(
        count_writing_statements(each) or read_status(each).state is TxState.WRITTEN
        for each in find_store_transactions(job, target)
    )


def release_store(job: Any, target: Target) -> None:
    """End a session's transaction in the store's SQLite file, if it has changed nothing.

    It may hold the write lock all the same: after `BEGIN IMMEDIATE`, a failed `INSERT` or an `UPDATE` of no rows.
    """
    if isinstance(target, Session) and find_store_transactions(job, target):
        release_connections(target)


def check_store_is_unlocked(job: Any, target: Target) -> None:
    """Refuse a checkpoint that would wait for its own task's writes, and block the whole store meanwhile."""
    if has_written_to_store(job, target):
        raise UsageError(f"the task's writes hold SQLite's lock, which a step or wait needs: {MOVE_WRITES}")


def unlock_store(job: Any, target: Target) -> None:
    """Free the lock of the store's SQLite file for a checkpoint, or refuse if that would end uncommitted writes."""
    release_store(job, target)
    check_store_is_unlocked(job, target)


def locate(target: Target) -> set[tuple[object, ...]]:
    """Return the addresses of the databases that a session uses, or will use when it is flushed."""
    binds: list[Connection | Engine] = [*open_connections(target)]
    if isinstance(target, Session):
        binds += map(target.get_bind, {object_mapper(row) for row in [*target.new, *target.dirty, *target.deleted]})
        if not binds and target.bind:  # That is where an ack through it would go.
            binds.append(target.bind)
    urls = {bind.engine.url for bind in binds}
    return {(url.host, url.port, os.path.realpath(url.database or "")) for url in urls}

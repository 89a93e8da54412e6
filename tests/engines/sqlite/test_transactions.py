"""Transactions of one process beside each other and beside its other writes."""

from __future__ import annotations

import gc
import sqlite3
import threading
from typing import Any

import pytest

from engines.sqlite.jobs import JOB, claim_one
from rota.engines.sqlite import SqliteEngine
from rota.errors import EngineBusy, TransactionError
from support.wait import PATIENCE


def test_ids_of_an_undone_savepoint_are_not_used_again(engine: SqliteEngine) -> None:
    """C10"""
    queue = engine.queue("queue", {})
    transaction = engine.begin()
    mine = transaction.queue(queue)
    ids = []
    for _ in range(2):
        transaction.savepoint("part")
        ids.append(mine.enqueue(JOB))
        transaction.rollback_to("part")
    transaction.rollback()
    ids.append(queue.enqueue(JOB))

    assert ids == sorted(set(ids))


def test_another_write_waits_for_the_transaction(engine: SqliteEngine) -> None:
    """X2"""
    queue = engine.queue("queue", {})
    transaction = engine.begin()
    thread = threading.Thread(target=queue.enqueue, args=[JOB])
    thread.start()
    first = transaction.queue(queue).enqueue(JOB)
    thread.join(0.1)
    assert thread.is_alive()

    transaction.commit(lambda: None)

    thread.join(PATIENCE)
    assert claim_one(queue).id == first
    assert queue.stats().pending == 1


def test_a_write_beside_a_long_transaction_is_refused(engine: SqliteEngine) -> None:
    """X2"""
    engine.file.busy_timeout = 0.05
    transaction = engine.begin()

    with pytest.raises(EngineBusy):
        engine.queue("queue", {}).enqueue(JOB)

    transaction.rollback()
    engine.queue("queue", {}).enqueue(JOB)


def test_a_forgotten_transaction_is_rolled_back(engine: SqliteEngine) -> None:
    """C11"""
    queue = engine.queue("queue", {})
    transaction = engine.begin()
    transaction.queue(queue).enqueue(JOB)
    del transaction
    gc.collect()

    queue.enqueue(JOB)

    assert queue.stats().pending == 1


def test_a_statement_of_the_caller_that_ends_the_transaction_is_noticed(engine: SqliteEngine) -> None:
    """X1"""
    queue = engine.queue("queue", {})
    transaction = engine.begin()
    transaction.connection.execute("COMMIT")

    with pytest.raises(TransactionError, match="a statement of yours"):
        transaction.queue(queue).enqueue(JOB)
    with pytest.raises(TransactionError, match="a statement of yours"):
        transaction.commit(lambda: None)
    transaction.rollback()

    queue.enqueue(JOB)


def test_settings_of_the_connection_end_with_the_transaction(engine: SqliteEngine) -> None:
    transaction = engine.begin()
    transaction.connection.row_factory = lambda cursor, row: None
    transaction.connection.text_factory = bytes
    transaction.commit(lambda: None)

    queue = engine.queue("queue", {})
    queue.enqueue(JOB)
    assert claim_one(queue).payload == JOB.payload


@pytest.mark.parametrize(
    "change",
    [
        lambda connection: connection.execute("PRAGMA query_only = ON"),
        lambda connection: connection.execute("PRAGMA locking_mode = EXCLUSIVE"),
        lambda connection: connection.set_authorizer(lambda *about: sqlite3.SQLITE_DENY),
        # Programs limit the time of a query like this.
        lambda connection: connection.set_progress_handler(lambda: 1, 100),
    ],
    ids=["query_only", "locking_mode", "authorizer", "progress_handler"],
)
def test_no_setting_of_a_transaction_disturbs_later_calls(opening: Any, change: Any) -> None:
    engine = opening()
    transaction = engine.begin()
    change(transaction.connection)
    transaction.rollback()

    engine.queue("queue", {}).enqueue_many([JOB] * 100)
    other = opening(busy_timeout=0.1).queue("queue", {})
    other.enqueue(JOB)
    assert other.stats().pending == 101

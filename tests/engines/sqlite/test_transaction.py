"""Store transactions on the shared writer connection."""

import gc
import sqlite3
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import rota
from support.sqlite import OpenStore
from support.wait import FOREVER, WAIT_TIMEOUT


def test_rolled_back_ids_are_not_reused(store: rota.Store, queue: Any) -> None:
    """Contract: C10."""
    ids = []
    with store.transaction() as tx:
        for _ in range(2):
            with suppress(KeyError), tx.savepoint():
                ids.append(queue.enqueue("job", tx=tx))
                raise KeyError
        tx.rollback()
    ids.append(queue.enqueue("job"))

    assert ids == sorted(set(ids))


def test_other_threads_wait_for_the_transaction(store: rota.Store, queue: Any) -> None:
    """Contract: X2."""
    with ThreadPoolExecutor() as threads, store.transaction() as tx:
        waiting = threads.submit(queue.enqueue, "second")
        with pytest.raises(TimeoutError):
            waiting.result(0.05)
        queue.enqueue("first", tx=tx)

    assert [job.payload for job in queue.jobs()] == ["first", "second"]


def test_other_threads_give_up_after_busy_timeout(open_store: OpenStore) -> None:
    """Contract: X2."""
    store = open_store(busy_timeout=0.05)
    with ThreadPoolExecutor() as threads, store.transaction(), pytest.raises(rota.EngineBusy):
        threads.submit(store.queue().enqueue, "job").result()


def test_an_abandoned_transaction_is_rolled_back(store: rota.Store, queue: Any, open_store: OpenStore) -> None:
    """Contract: C11."""
    queue.enqueue("job")
    transaction = store.session.engine.begin()
    transaction.connection.execute("DELETE FROM rota_jobs")
    del transaction
    gc.collect()

    open_store(busy_timeout=0).queue("mail").enqueue("from another process")
    queue.enqueue("from this process")
    assert queue.stats().pending == 3


@pytest.mark.parametrize("end", [sqlite3.Connection.commit, sqlite3.Connection.close])
def test_ending_the_transaction_through_its_connection_is_an_error(store: rota.Store, queue: Any, end: Any) -> None:
    """Contract: X1."""
    with pytest.raises(rota.TransactionError, match=r"tx\.connection"), store.transaction() as tx:
        end(tx.connection)

    queue.enqueue("job")


CHANGES: dict[str, Callable[[sqlite3.Connection], object]] = {
    "row_factory": lambda connection: setattr(connection, "row_factory", lambda cursor, row: None),
    "text_factory": lambda connection: setattr(connection, "text_factory", bytes),
    "query_only": lambda connection: connection.execute("PRAGMA query_only = ON"),
    "locking_mode": lambda connection: connection.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall(),
    "authorizer": lambda connection: connection.set_authorizer(lambda *_: sqlite3.SQLITE_DENY),
    "progress_handler": lambda connection: connection.set_progress_handler(lambda: 1, 100),
    "open cursor": lambda connection: connection.execute("SELECT * FROM sqlite_master"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_connection_state_does_not_outlive_the_transaction(
    store: rota.Store, queue: Any, open_store: OpenStore, change: str
) -> None:
    with store.transaction() as tx:
        _kept_alive = CHANGES[change](tx.connection)
        tx.rollback()

    open_store(busy_timeout=0).queue("mail").enqueue("first")
    queue.enqueue_many(range(100))
    assert queue.claim_one().payload == "first"


@pytest.mark.parametrize("call", ["cancel", "cancel by ID", "send", "send by ID", "pause a schedule", "get_job"])
def test_only_writes_wait_for_the_writer_after_a_plain_begin(sqlite_file: Path, call: str) -> None:
    """Each of these calls starts with a read. Contract: X4."""
    app, paid = rota.App(f"sqlite:///{sqlite_file}?durability=normal"), rota.Signal("paid", int)

    @app.task
    def ship() -> None: ...

    result = ship.enqueue()
    app.store.schedules.put("nightly", "0 3 * * *", ship.item())
    act = {
        "cancel": result.cancel,
        "cancel by ID": ship.get_result(result.id).cancel,
        "send": partial(result.send, paid, 1),
        "send by ID": partial(ship.get_result(result.id).send, paid, 1),
        "pause a schedule": partial(app.store.schedules.pause, "nightly"),
        "get_job": partial(app.store.queue("default").get_job, result.id),
    }[call]

    connection = sqlite3.connect(sqlite_file, timeout=FOREVER, check_same_thread=False)
    with closing(app), closing(connection), ThreadPoolExecutor() as threads:
        connection.execute("BEGIN")
        with app.store.transaction() as writer:
            writer.enqueue("other", "job")
            outcome = threads.submit(act, tx=connection)
            wait([outcome], WAIT_TIMEOUT if call == "get_job" else 0.05)
            assert outcome.done() == (call == "get_job")
        assert outcome.result()


def test_a_call_that_begins_the_applications_transaction_takes_the_write_lock(
    queue: Any, path: Path, open_store: OpenStore
) -> None:
    """Even if it only reads, because SQLite would not let a later write wait for the lock. Contract: X4."""
    job_id = queue.enqueue("x", unique_key="k")
    rival = open_store(busy_timeout=0).queue("mail")

    with closing(sqlite3.connect(path)) as connection:
        assert queue.enqueue("duplicate", unique_key="k", tx=connection) == job_id
        with pytest.raises(rota.EngineBusy):
            rival.claim_one()

"""Waiting for other writers, sharing connections between threads, and closing them."""

import gc
import os
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.engines.sqlite import read_lock
from rota.engines.sqlite.file import DatabaseFile
from support.sqlite import OpenStore, connect, count_jobs_externally, writer_of
from support.wait import WAIT_TIMEOUT, until


@pytest.fixture
def other_writer(store: rota.Store, path: Path) -> Iterator[sqlite3.Connection]:
    with connect(path) as connection:
        connection.execute("BEGIN IMMEDIATE")
        yield connection


def test_a_write_waits_for_another_writer(queue: Any, other_writer: sqlite3.Connection) -> None:
    release = threading.Timer(0.1, other_writer.commit)
    release.start()

    assert queue.enqueue("job") == 1
    release.join()


@pytest.mark.usefixtures("other_writer")
def test_a_write_gives_up_after_busy_timeout(open_store: OpenStore) -> None:
    with pytest.raises(rota.EngineBusy, match="nothing was changed"):
        open_store(busy_timeout=0.05).queue().enqueue("job")


@pytest.mark.usefixtures("other_writer")
def test_reads_do_not_wait_for_a_writer(store: rota.Store, queue: Any) -> None:
    assert queue.stats().pending == 0
    assert queue.peek(5) == []
    assert store.session.engine.poll(["mail"]) == {}


def test_peek_lists_group_heads_while_the_database_is_locked(open_store: OpenStore) -> None:
    queue = open_store(busy_timeout=0).queue()
    queue.enqueue_many([rota.JobSpec(index, group="tenant") for index in range(2)])

    assert [job.payload for job in queue.peek(5)] == [0, 1]
    with open_store().transaction():
        assert [job.payload for job in queue.peek(5)] == [0]


def test_a_claim_holds_the_write_lock_from_its_first_read(store: rota.Store, queue: Any, open_store: OpenStore) -> None:
    """Contract: L10, Q13."""
    queue.enqueue_many(["first", "second"])
    rival = open_store(busy_timeout=0).queue("mail")
    stolen = []

    def try_to_claim(statement: str) -> None:
        if not statement.startswith("BEGIN"):
            with suppress(rota.EngineBusy):
                stolen.append(rival.claim_one())

    writer_of(store).set_trace_callback(try_to_claim)

    assert queue.claim_one().payload == "first"
    assert stolen == []


@pytest.mark.parametrize("in_transactions", [False, True])
def test_a_busy_thread_does_not_starve_others(store: rota.Store, queue: Any, in_transactions: bool) -> None:
    stop = threading.Event()

    def write_continuously() -> None:
        while not stop.is_set():
            if in_transactions:
                with store.transaction() as tx:
                    queue.enqueue("busy", tx=tx)
            else:
                queue.enqueue("busy")

    with ThreadPoolExecutor() as threads:
        writer = threads.submit(write_continuously)
        try:
            for _ in range(20):
                assert until(queue.claim_one).ack()
                time.sleep(0.001)
        finally:
            stop.set()
        writer.result()


def test_close_waits_for_a_running_operation(store: rota.Store, queue: Any) -> None:
    started, proceed = threading.Event(), threading.Event()
    writer_of(store).set_trace_callback(lambda _: (started.set(), proceed.wait(WAIT_TIMEOUT)))

    with ThreadPoolExecutor() as threads:
        enqueued = threads.submit(queue.enqueue, "job")
        assert started.wait(WAIT_TIMEOUT)
        closed = threads.submit(store.close)
        with pytest.raises(TimeoutError):
            closed.result(0.05)
        proceed.set()

    assert enqueued.result() == 1
    with pytest.raises(rota.StoreClosed):
        queue.stats()


def test_a_garbage_collected_store_is_closed(path: Path) -> None:
    rota.open(f"sqlite:///{path}").queue().enqueue("job")
    gc.collect()

    assert not os.path.exists(f"{path}-wal")


def test_atexit_handlers_can_use_the_store(path: Path) -> None:
    program = """
import asyncio, atexit, rota

@atexit.register
def enqueue_at_exit():
    store.queue().enqueue("sync")
    asyncio.run(store.as_async().queue().enqueue("async"))

store = rota.open("sqlite:///rota.db")
"""
    subprocess.run([sys.executable, "-c", program], check=True, cwd=path.parent, timeout=WAIT_TIMEOUT)

    assert count_jobs_externally(path) == 2


@pytest.mark.long
@pytest.mark.parametrize("patch", ["before opening", "after opening"])
def test_greenlets_wait_for_locks_cooperatively(path: Path, patch: str) -> None:
    """With `gunicorn --preload`, gevent patches the standard library after the store was opened."""
    program = """
import sqlite3, sys
import gevent, gevent.monkey

if sys.argv[1] == "before opening":
    gevent.monkey.patch_all()
import rota
store = rota.open("sqlite:///rota.db?busy_timeout=60&durability=normal")
if sys.argv[1] == "after opening":
    gevent.monkey.patch_all()

def handle_request():
    store.queue().enqueue("plain")
    with store.transaction() as tx:
        gevent.sleep(0.001)
        store.queue().enqueue("transactional", tx=tx)

other_writer = sqlite3.connect("rota.db")
other_writer.execute("BEGIN IMMEDIATE")
gevent.spawn_later(0.05, other_writer.commit)
consumer = gevent.spawn(store.queue().claim_one, wait=60)
gevent.joinall([consumer, *(gevent.spawn(handle_request) for _ in range(20))], raise_error=True)
assert consumer.value.ack()
"""
    subprocess.run([sys.executable, "-c", program, patch], check=True, cwd=path.parent, timeout=WAIT_TIMEOUT)

    assert count_jobs_externally(path) == 39


def test_a_transaction_that_is_dropped_after_its_store_was_closed_closes_the_connection(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rota.engines.sqlite.connection.CLOSE_TIMEOUT", 0)
    transaction = store.session.engine.begin()
    connection = transaction.connection
    store.close()

    del transaction
    gc.collect()

    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        connection.execute("SELECT 1")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the read lock")
@pytest.mark.parametrize("step", ["acquire", "release"])
def test_an_interrupt_while_connecting_or_closing_leaves_no_connection_open(
    path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def open_and_record(file: DatabaseFile, mode: Any) -> sqlite3.Connection:
        opened.append(open_file(file, mode))
        return opened[-1]

    def interrupt(*args: Any) -> None:
        if step == "release":
            release(*args)
        raise KeyboardInterrupt

    opened: list[sqlite3.Connection] = []
    open_file, release = DatabaseFile.open, read_lock.release
    rota.open(f"sqlite:///{path}?durability=normal").close()
    monkeypatch.setattr(DatabaseFile, "open", open_and_record)
    monkeypatch.setattr(read_lock, step, interrupt)

    with pytest.raises(KeyboardInterrupt):
        rota.open(f"sqlite:///{path}?durability=normal").close()

    assert opened
    for connection in opened:
        with pytest.raises(sqlite3.ProgrammingError, match="closed"):
            connection.execute("SELECT 1")

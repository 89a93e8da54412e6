"""A forked child opens connections of its own and leaves those of the parent alone."""

from __future__ import annotations

import os
import signal
import sqlite3
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from engines.sqlite.jobs import JOB, ack, claim_one
from rota.core import forks
from rota.core.notifier import ThreadWaiter
from rota.engines.base import interrupts
from rota.engines.sqlite import SqliteEngine, open_sqlite
from rota.errors import EngineUnavailable
from support.wait import PATIENCE

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system"),
    pytest.mark.filterwarnings("ignore:This process:DeprecationWarning"),
]


def fork(action: Callable[[], object]) -> int:
    """Run an action in a forked child that ends without the clean-up of the test runner."""
    child = os.fork()
    if child == 0:
        signal.alarm(int(PATIENCE))
        try:
            action()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    return child


def join(child: int) -> None:
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0


def in_child(action: Callable[[], object]) -> None:
    join(fork(action))


def test_a_child_goes_on_if_another_thread_looked_for_a_lock_that_was_left_behind(engine: SqliteEngine) -> None:
    queue = engine.queue("queue", {})
    queue.enqueue(JOB)

    def child() -> None:
        engine.writer.lock.acquire()
        queue.enqueue(JOB)

    with interrupts._deciding:
        in_child(child)


def test_parent_and_child_both_go_on(engine: SqliteEngine) -> None:
    queue = engine.queue("queue", {})
    queue.enqueue(JOB)
    queue.stats()

    def child() -> None:
        queue.enqueue(JOB)
        ack(queue, claim_one(queue))
        engine.close()

    in_child(child)

    assert queue.stats().pending == 1
    ack(queue, claim_one(queue))
    assert engine.diagnostics()["quick_check"] == ["ok"]


@pytest.fixture
def told() -> Iterator[tuple[Callable[[], object], Callable[[], object]]]:
    """A pipe: tell the other side, and wait for it."""
    read, write = os.pipe()
    yield lambda: os.write(write, b"!"), lambda: os.read(read, 1)
    os.close(read)
    os.close(write)


def test_jobs_of_the_child_outlive_the_parent(
    engine: SqliteEngine, path: str, told: tuple[Callable[[], object], Callable[[], object]]
) -> None:
    """Without locks of its own, the child would lose its log to a program that seems to be the last one."""
    tell, wait = told
    queue = engine.queue("queue", {})
    queue.enqueue(JOB)

    def child() -> None:
        queue.enqueue(JOB)
        wait()
        queue.enqueue(JOB)
        engine.close()

    running = fork(child)
    engine.close()
    count_jobs(path)
    tell()
    join(running)

    assert count_jobs(path) == 3


def count_jobs(path: str) -> int:
    """Look into the file with another program, which moves the log if it seems to be the last one."""
    program = (
        "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).execute('SELECT count(*) FROM rota_jobs').fetchone())"
    )
    return int(subprocess.run([sys.executable, "-c", program, path], check=True, capture_output=True).stdout)


def test_a_fork_waits_for_the_operations_of_other_threads(engine: SqliteEngine) -> None:
    queue, stop = engine.queue("queue", {}), threading.Event()

    def work() -> None:
        while not stop.is_set():
            queue.enqueue(JOB)
            queue.stats()

    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(10):
            in_child(lambda: queue.enqueue(JOB))
    finally:
        stop.set()
        for thread in threads:
            thread.join()

    assert engine.diagnostics()["quick_check"] == ["ok"]


def test_a_child_forked_in_a_transaction_refuses_the_file(
    engine: SqliteEngine, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forks, "FORK_TIMEOUT", 0.05)
    queue = engine.queue("queue", {})
    transaction = engine.begin()
    transaction.queue(queue).enqueue(JOB)

    def child() -> None:
        with pytest.raises(EngineUnavailable, match="forked"):
            queue.enqueue(JOB)
        with pytest.raises(EngineUnavailable, match="open the store after the fork"):
            open_sqlite(path, url="", now=engine.now)

    in_child(child)
    transaction.commit(lambda: None)

    assert queue.stats().pending == 1
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA quick_check").fetchone() == ("ok",)


def test_parent_and_child_are_both_woken(engine: SqliteEngine) -> None:
    waiter = ThreadWaiter("q:queue")
    engine.notifier.add(waiter)

    def child() -> None:
        own = ThreadWaiter("q:queue")
        engine.notifier.add(own)
        engine.notifier.wake("q:queue")
        assert own._event.wait(PATIENCE)
        engine.close()

    in_child(child)

    assert waiter._event.wait(PATIENCE)
    engine.notifier.remove(waiter)

"""A forked child opens its own connections, whether or not Python's fork hooks ran."""

import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from pathlib import Path
from typing import Any

import pytest

import rota
from support.forks import PROCESSES, fork, join
from support.sqlite import OpenStore, count_jobs_externally
from support.wait import WAIT_TIMEOUT

pytestmark = pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")


def any_fork(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test with both kinds of fork, in a single-threaded child process.

    The child of a C fork deadlocks if another thread, such as pytest-xdist's, was waiting for the GIL.
    """

    @pytest.mark.parametrize("in_c", [False, True], ids=["os.fork", "C fork"])
    @wraps(test)
    def run_in_child(**arguments: Any) -> None:
        join(fork(lambda: test(**arguments)))

    return run_in_child


@any_fork
def test_each_child_gets_the_ids_of_its_own_jobs(open_store: OpenStore, path: Path, in_c: bool) -> None:
    store = open_store()
    queue = store.queue("mail")
    queue.enqueue("parent")

    def child() -> None:
        for index in range(50):
            payload = [os.getpid(), index]
            assert queue.get_job(queue.enqueue(payload)).payload == payload

    for pid in [fork(child, in_c=in_c) for _ in range(3)]:
        join(pid)

    assert queue.claim_one().ack()
    assert count_jobs_externally(path) == 150


@any_fork
def test_a_child_holds_its_own_file_locks(open_store: OpenStore, path: Path, in_c: bool) -> None:
    """Otherwise the next process to close the file would delete the WAL that the child is writing to."""
    store = open_store()
    queue = store.queue("mail")
    parent_end, child_end = PROCESSES.Pipe()

    def child() -> None:
        child_end.send(queue.enqueue("before"))
        child_end.recv()
        queue.enqueue("after")

    pid = fork(child, in_c=in_c)
    assert parent_end.poll(WAIT_TIMEOUT)
    store.close()
    assert count_jobs_externally(path) == 1
    parent_end.send("continue")
    join(pid)

    assert count_jobs_externally(path) == 2


@any_fork
def test_a_late_child_preserves_a_newer_wal(open_store: OpenStore, path: Path, in_c: bool) -> None:
    store = open_store()
    queue = store.queue("mail")
    parent_end, child_end = PROCESSES.Pipe()
    queue.enqueue("parent")
    pid = fork(lambda: queue.enqueue(child_end.recv()), in_c=in_c)
    store.close()
    join(fork(lambda: open_store().queue().enqueue("from a process that exits without a checkpoint")))

    parent_end.send("late child")
    join(pid)

    assert count_jobs_externally(path) == 3


def test_a_fork_waits_for_operations_in_other_threads(store: rota.Store, queue: Any) -> None:
    stop = threading.Event()

    def work() -> None:
        while not stop.is_set():
            queue.get_job(queue.enqueue("thread"))

    with ThreadPoolExecutor() as threads:
        workers = [threads.submit(work) for _ in range(3)]
        try:
            for _ in range(10):
                join(fork(lambda: queue.enqueue("child")))
        finally:
            stop.set()

    assert [worker.exception() for worker in workers] == [None] * 3
    assert store.diagnostics()["quick_check"] == ["ok"]


@any_fork
def test_a_child_forked_in_a_transaction_refuses_the_file(open_store: OpenStore, path: Path, in_c: bool) -> None:
    store = open_store()
    queue = store.queue("mail")

    def child() -> None:
        for use in (queue.stats, open_store):
            with pytest.raises(rota.EngineUnavailable, match="forked"):
                use()

    with store.transaction() as tx:
        queue.enqueue("job", tx=tx)
        join(fork(child, in_c=in_c))

    assert count_jobs_externally(path) == 1

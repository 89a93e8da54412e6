"""A process never uses an inherited connection, however it was forked."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import rota
from support.proxy import Proxy
from support.wait import WAIT_TIMEOUT

PROGRAM = """
import ctypes, os, sys, threading, types
import rota

fork, master = os.fork, os.getpid()
if sys.argv[2] == "c":
    # Fork as uWSGI does. The interpreter only survives that if there is no other thread, even a sleeping one.
    fork = ctypes.PyDLL(None).fork
    sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: os.getpid() - master, masterpid=lambda: master)
store = rota.open(sys.argv[1])
queue = store.queue("mail")
queue.enqueue("parent")
listener = store.listen("news", timeout=60) if fork is os.fork else None
tx = store.session.engine.begin()
tx.notify("news", "committed")

assert fork is os.fork or threading.active_count() == 1, threading.enumerate()
children = []
for _ in range(2):
    if (pid := fork()) == 0:
        del tx
        payloads = [[os.getpid(), number] for number in range(20)]
        ids = [queue.enqueue(payload) for payload in payloads]
        is_correct = [queue.get_job(job_id).payload for job_id in ids] == payloads
        store.close()
        os._exit(not is_correct)
    children.append(pid)

assert [os.waitpid(pid, 0)[1] for pid in children] == [0, 0]
listener = listener or store.listen("news", timeout=60)
tx.commit(lambda: None)
assert next(listener) == "committed"
assert queue.stats().pending == 41
"""


@pytest.mark.long
@pytest.mark.parametrize("language", ["python", "c"])
def test_children_leave_the_parents_connections_alone(network: Proxy, language: str) -> None:
    subprocess.run([sys.executable, "-c", PROGRAM, network.url, language], check=True, timeout=WAIT_TIMEOUT)

    assert network.connections >= 4


@pytest.mark.long
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_fork_while_other_threads_use_the_store(url: str) -> None:
    stop = threading.Event()

    def produce() -> None:
        while not stop.is_set():
            queue.enqueue("job")

    def claim_in_child() -> int:
        if (pid := os.fork()) == 0:
            job = None
            try:
                job = queue.claim_one("child", wait=WAIT_TIMEOUT)
            finally:
                os._exit(job is None)
        return os.waitpid(pid, 0)[1]

    with rota.open(url, pool_size=1) as store, ThreadPoolExecutor() as threads:
        queue = store.queue("mail")
        producers = [threads.submit(produce) for _ in range(2)]
        try:
            assert [claim_in_child() for _ in range(5)] == [0] * 5
        finally:
            stop.set()
        assert [producer.exception() for producer in producers] == [None, None]
        assert queue.stats().processing == 5


PATCHED_AFTER_FORK = """
import os, signal, sys, time
import rota

store = rota.open(sys.argv[1])
queue = store.queue("mail")
if pid := os.fork():
    sys.exit(bool(os.waitpid(pid, 0)[1]))
signal.alarm(60)

import gevent.monkey
gevent.monkey.patch_all()

def enqueue_slowly():
    with store.transaction() as tx:
        queue.enqueue("job", unique_key="shared", tx=tx)
        time.sleep(0.05)

news = store.listen("news", timeout=60)
gevent.joinall([gevent.spawn(enqueue_slowly) for _ in range(2)], raise_error=True)
gevent.spawn(store.notify, "news", "hello")
assert next(news) == "hello"
"""


@pytest.mark.long
def test_waiting_does_not_block_greenlets_if_gevent_patches_after_the_fork(url: str) -> None:
    """This is the order of events under `gunicorn --preload`."""
    subprocess.run([sys.executable, "-c", PATCHED_AFTER_FORK, url], check=True, timeout=WAIT_TIMEOUT)

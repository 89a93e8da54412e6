"""Forking while a worker runs."""

from __future__ import annotations

import multiprocessing
import os
from multiprocessing.connection import Connection
from typing import Any

import pytest

import rota
from support.wait import WAIT_TIMEOUT, until
from support.workers import HandlerApp, WorkerThread

pytestmark = pytest.mark.parametrize("engine", ["sqlite"], indirect=True)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_forked_child_can_run_its_own_worker(store: rota.Store, url: str, running: Any) -> None:
    here, there = multiprocessing.Pipe()
    worker = HandlerApp(url)

    @worker.handles("q")
    def handle(payload: Any) -> None:
        there.send((os.getpid(), payload))
        worker.stop()

    run: WorkerThread = running(worker)
    until(lambda: worker.health().state == "working")

    def child(to: Connection) -> None:
        to.send(worker.health().state)
        worker.run(signals=False)
        to.send("ended")

    process = multiprocessing.get_context("fork").Process(target=child, args=(there,))
    process.start()
    assert here.poll(WAIT_TIMEOUT)
    assert here.recv() == "idle"
    assert worker.health().state == "working"
    run.stop()
    store.queue("q").enqueue("work")
    assert [here.recv() for _ in range(2) if here.poll(WAIT_TIMEOUT)] == [(process.pid, "work"), "ended"]
    process.join(WAIT_TIMEOUT)
    assert process.exitcode == 0
    assert worker.health().state == "idle"


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("mode", ["thread", "loop"])
@pytest.mark.parametrize("end", ["returns", "raises"])
def test_forked_child_that_returns_from_the_handler_exits(store: rota.Store, running: Any, mode: str, end: str) -> None:
    worker, ends = HandlerApp(store), list[int]()

    def fork(payload: Any) -> Any:
        child = os.fork()
        if child == 0:
            if end == "raises":
                raise FileNotFoundError("no such program")
            return "child"
        ends.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        return "parent"

    async def afork(payload: Any) -> Any:
        return fork(payload)

    worker.handles("q", concurrency=1)(fork if mode == "thread" else afork)
    queue = store.queue("q", keep_done=60)
    queue.enqueue_many(range(5))
    running(worker)
    until(lambda: queue.stats().done == 5)
    assert ends == [1] * 5
    assert [(job.result, job.attempts) for job in queue.jobs()] == [("parent", 1)] * 5

"""Start-up: early stop requests, and stores that cannot be opened."""

from __future__ import annotations

import asyncio
import os
import signal
import sqlite3
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

import rota
from support.wait import WAIT_TIMEOUT, until
from support.workers import SQLITE, HandlerApp, WorkerThread


def handled(url: str | rota.Store) -> tuple[HandlerApp, list[Any]]:
    worker, seen = HandlerApp(url), list[Any]()
    worker.handles("q")(seen.append)
    return worker, seen


@pytest.mark.parametrize("order", ["stop", "finish"])
@SQLITE
def test_stop_before_the_first_run_ends_only_that_run(store: rota.Store, url: str, running: Any, order: str) -> None:
    store.queue("q").enqueue(1)
    worker, seen = handled(url)
    getattr(worker, order)()
    worker.stop()
    running(worker).join()
    assert seen == []
    assert worker.health().state == "idle"
    run: WorkerThread = running(worker)
    until(lambda: seen == [1])
    run.stop()


def test_stop_at_any_point_of_start_up_ends_the_run(url: str) -> None:
    for wait in (0.0, 0.0, 0.0005, 0.002, 0.005, 0.02) * 3:
        worker, _ = handled(url)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        time.sleep(wait)
        worker.stop()
        thread.join(WAIT_TIMEOUT)
        assert not thread.is_alive()


def test_repeated_stops_do_not_affect_the_next_run(store: rota.Store, running: Any) -> None:
    worker, seen = handled(store)
    run: WorkerThread = running(worker)
    until(lambda: worker.health().state == "working")
    for _ in range(5):
        worker.stop()
    run.join()
    worker.stop()
    store.queue("q").enqueue(1)
    second_run = running(worker)
    until(lambda: seen == [1])
    second_run.stop()


def test_permanent_open_errors_are_raised_at_once(tmp_path: Path) -> None:
    (tmp_path / "text.db").write_text("no database at all, and long enough to be seen as none " * 20)
    (tmp_path / "folder.db").mkdir()
    for path in ("missing/app.db", "text.db", "folder.db", "text.db/app.db"):
        worker, _ = handled(f"sqlite:///{tmp_path}/{path}")
        with pytest.raises(rota.EngineUnavailable) as caught:
            worker.run()
        assert caught.value.permanent, path


def test_deleted_database_ends_the_run(sqlite_file: Path) -> None:
    url = f"sqlite:///{sqlite_file}"
    worker, _ = handled(url)
    run = WorkerThread(worker)
    until(lambda: worker.health().state == "working")
    sqlite_file.unlink()
    run.join()
    assert isinstance(run.error, rota.EngineUnavailable)
    assert "deleted or replaced" in str(run.error)


def test_worker_waits_for_a_locked_database(sqlite_file: Path, running: Any) -> None:
    url = f"sqlite:///{sqlite_file}?busy_timeout=0.05"
    blocker = sqlite3.connect(sqlite_file, isolation_level=None)
    blocker.execute("BEGIN EXCLUSIVE")
    worker, seen = handled(url)
    run: WorkerThread = running(worker)
    time.sleep(0.5)
    assert worker.health().state == "opening"
    blocker.execute("COMMIT")
    blocker.close()
    until(lambda: worker.health().state == "working")
    with rota.open(f"sqlite:///{sqlite_file}") as store:
        store.queue("q").enqueue(1)
        until(lambda: seen == [1])
    run.stop()


@pytest.mark.parametrize("when", ["opens", "closes"])
def test_stop_cancels_a_hung_resource(running: Any, when: str) -> None:
    worker, _ = handled("memory://")
    hangs = threading.Event()

    @worker.resource
    async def resource() -> AsyncIterator[None]:
        if when == "closes":
            yield
        hangs.set()
        await asyncio.Event().wait()
        yield

    run: WorkerThread = running(worker)
    if when == "closes":
        until(lambda: worker.health().state == "working")
        worker.stop()
    assert hangs.wait(WAIT_TIMEOUT)
    run.stop(now=True)


def test_stop_ends_the_wait_for_the_store(running: Any) -> None:
    worker, _ = handled("postgresql://nobody@127.0.0.1:1/nothing")
    run: WorkerThread = running(worker)
    time.sleep(1)
    assert worker.health().state == "opening"
    run.stop()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_the_wait_for_the_store(number: signal.Signals) -> None:
    worker, _ = handled("postgresql://nobody@127.0.0.1:1/nothing")
    earlier = signal.getsignal(number)

    def send() -> None:
        until(lambda: worker.health().state == "opening" and signal.getsignal(number) != earlier)
        os.kill(os.getpid(), number)

    sender = threading.Thread(target=send)
    sender.start()
    worker.run()
    sender.join()
    assert worker.stop_reason == "signal"
    assert worker.health().state == "idle"
    assert signal.getsignal(number) is earlier


def test_worker_waiting_for_its_store_counts_as_running(tmp_path: Path, running: Any) -> None:
    file = tmp_path / "late.db"
    with rota.open(f"sqlite:///{file}"):
        pass
    writer = sqlite3.connect(file, isolation_level=None)
    writer.execute("PRAGMA locking_mode = EXCLUSIVE")
    writer.execute("BEGIN EXCLUSIVE")
    worker, seen = handled(f"sqlite:///{file}?busy_timeout=0.1")
    run: WorkerThread = running(worker)
    until(lambda: worker.health().state == "opening")
    for act in (worker.drain_one, worker.drain, worker.run, lambda: worker.bind("memory://")):
        with pytest.raises(RuntimeError, match=r"worker.* is running"):
            act()
    writer.close()
    with rota.open(f"sqlite:///{file}") as store:
        store.queue("q").enqueue(1)
    until(lambda: seen == [1])
    run.stop()
    worker.bind("memory://")

"""The on_success, on_retry and on_dead hooks. Contract: K5."""

from __future__ import annotations

import asyncio
import sqlite3
import sys
import threading
from collections import Counter
from contextlib import ExitStack, closing, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.faults import Faults
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import (
    MEMORY,
    SQLITE,
    HandlerApp,
    is_empty,
    logged,
    record,
    run_script,
)

HOOKS_APP = """
import asyncio, os, sys, time
import rota

app = rota.App("memory://", task_defaults={"max_attempts": 2, "backoff": 0})

def act(action):
    if action == "raise":
        raise KeyError("missing")
    if action == "snooze":
        raise rota.Snooze(600)
    if action == "crash":
        os._exit(3)
    return {7}

@app.task
def thread(action: str) -> set[int]:
    return act(action)

@app.task
async def loop(action: str) -> set[int]:
    return act(action)

@app.task(processes=True)
def process(action: str) -> set[int]:
    return act(action)

def register(event):
    def hook(job, value):
        shown = type(value).__name__ if isinstance(value, Exception) else value
        sys.stdout.write(f"{job.name} {event} {job.attempts} {shown}\\n")

    async def async_hook(job, value):
        await asyncio.sleep(0)
        hook(job, value)

    getattr(app, event)(hook)
    getattr(app, event)(async_hook)

for event in ("on_success", "on_retry", "on_dead"):
    register(event)

if __name__ == "__main__":
    app.enqueue_many(task.item(action) for task in (thread, loop, process) for action in ("return", "raise", "snooze"))
    if sys.argv[1] == "run":
        process.enqueue("crash")
        app.run(burst=True)
    elif sys.argv[1] == "drain":
        app.drain(raises=False)
    else:
        asyncio.run(app.adrain(raises=False))
"""


@pytest.mark.parametrize("mode", [pytest.param("run", marks=pytest.mark.long), "drain", "adrain"])
def test_sync_and_async_hooks_fire_once_in_every_executor(tmp_path: Path, mode: str) -> None:
    events = ["on_success 1 {7}", "on_retry 1 KeyError", "on_dead 2 KeyError"]
    expected = [f"{task} {event}" for task in ("thread", "loop", "process") for event in events]
    if mode == "run":
        expected += ["process on_retry 1 WorkerLost", "process on_dead 2 WorkerLost"]
    result = run_script(tmp_path, HOOKS_APP, mode)
    assert Counter(result.stdout.splitlines()) == dict.fromkeys(expected, 2), result.stderr


@MEMORY
def test_on_dead_covers_timeouts(store: rota.Store) -> None:
    app, errors = HandlerApp(store), list[Any]()
    app.on_dead(lambda job, error: errors.append(type(error)))
    app.handles("q", name="thread", timeout=0.05)(lambda job: job.lost.wait(FOREVER))
    app.handles("q", timeout=0.05)(asyncio.sleep)
    store.queue("q", max_attempts=1).enqueue_many([rota.JobSpec(1, name="thread"), FOREVER])
    app.run(burst=True)
    assert errors == [TimeoutError] * 2


@pytest.mark.parametrize("mode", ["run", "drain"])
def test_on_dead_covers_lost_workers(manual_store: rota.Store, clock: ManualClock, mode: str) -> None:
    app, seen, queue = HandlerApp(manual_store), list[Any](), manual_store.queue("q", max_attempts=1)
    app.on_dead(lambda job, error: seen.append((job.id, job.payload, job.headers, type(error))))
    app.handles("q")(print)
    job_id = queue.enqueue("payload", headers={"a": "b"})
    assert queue.claim_one("crashed", visibility=1)
    clock.advance(2)
    for _ in range(2):
        app.run(burst=True) if mode == "run" else app.drain()
    assert seen == [(job_id, "payload", {"a": "b"}, rota.WorkerLost)]


@MEMORY
def test_failing_hook_is_logged_and_changes_nothing(store: rota.Store, caplog: Any) -> None:
    app, states, queue = HandlerApp(store), list[str](), store.queue("q", keep_done=60)
    app.on_success(lambda job, result: sys.exit(1))
    app.on_success(lambda job, result: states.append(record(queue, job.id).state))
    app.handles("q")(lambda payload: None)
    queue.enqueue(1)
    app.run(burst=True)
    assert states == ["done"]
    assert [event.exc_info[0] for event in logged(caplog, "hook_failed")] == [SystemExit]


@MEMORY
def test_no_hook_fires_for_an_outcome_that_was_not_stored(store: rota.Store) -> None:
    app, seen = HandlerApp(store), list[Any]()
    app.on_success(lambda job, result: seen.append(result))
    app.handles("q")(lambda job: store.queue("q").cancel(job.id))
    store.queue("q").enqueue(1)
    app.run(burst=True)
    assert seen == []


@MEMORY
def test_slow_hooks_delay_shutdown_but_not_settlement(store: rota.Store, running: Any) -> None:
    app, proceed, seen = HandlerApp(store, grace=FOREVER), threading.Event(), list[int]()
    tenant = ContextVar[int]("tenant")
    app.on_success(lambda job, result: proceed.wait(WAIT_TIMEOUT) and seen.append(tenant.get()))
    app.handles("q")(lambda payload: tenant.set(payload) and None)
    store.queue("q").enqueue_many(range(50))
    run = running(app)
    until(lambda: is_empty(store.queue("q")))
    app.stop()
    proceed.set()
    run.join()
    assert sorted(seen) == list(range(50))


@pytest.mark.parametrize("is_late", [False, True], ids=["in time", "lease expired"])
@pytest.mark.parametrize("ending", ["commit", "rollback", "savepoint rollback"])
@pytest.mark.parametrize("owner", ["store", "application"])
@pytest.mark.parametrize("keep_done", [0, 600])
@SQLITE
def test_hooks_follow_the_fate_of_an_ack_in_a_transaction(
    manual_store: rota.Store,
    clock: ManualClock,
    sqlite_file: Path,
    keep_done: int,
    owner: str,
    ending: str,
    is_late: bool,
) -> None:
    """Contract: K5."""
    app, hooks = rota.App(manual_store), list[str]()
    app.on_success(lambda job, result: hooks.append("success"))
    app.on_dead(lambda job, error: hooks.append("dead"))

    @app.task(max_attempts=1, keep_done=keep_done)
    def deposit() -> None:
        with ExitStack() as stack:
            if owner == "store":
                tx: Any = stack.enter_context(manual_store.transaction())
                if ending == "savepoint rollback":
                    stack.enter_context(suppress(ConnectionError))
                    stack.enter_context(tx.savepoint())
            else:
                tx = stack.enter_context(stack.enter_context(closing(sqlite3.connect(sqlite_file))))
            rota.current_job().ack(tx=tx)
            clock.advance(60 * is_late)
            if ending != "commit":
                raise ConnectionError
        if ending != "commit":
            raise ConnectionError

    deposit.enqueue()
    app.drain(raises=False)
    assert hooks == ["success" if ending == "commit" else "dead"]
    assert manual_store.queue().stats().dead == (ending != "commit")


@MEMORY
def test_no_hook_runs_for_a_settlement_that_never_arrived(manual_store: rota.Store, clock: ManualClock) -> None:
    """Contract: K5."""
    faults, app, hooks = Faults(manual_store), rota.App(manual_store), list[str]()
    app.on_success(lambda job, result: hooks.append("success"))
    app.on_dead(lambda job, error: hooks.append("dead"))

    @app.task(max_attempts=1)
    def work() -> None:
        faults.fail_times("settle", 1, rota.OutcomeUnknown("cut off"))
        clock.advance(60)

    work.enqueue()
    app.run(burst=True)
    assert hooks == ["dead"]

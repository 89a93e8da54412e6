"""Each job has its own `decimal` context. Contract: K21."""

from __future__ import annotations

import asyncio
import decimal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import rota
from support.scripts import run_python, write_files
from support.wait import WAIT_TIMEOUT

INITIAL = 50

SCRIPT = """
import decimal
import os
import sys

import rota

SAVED = decimal.getcontext()
SAVED.prec = 50
app = rota.App("memory://")

@app.task(processes=sys.argv[1] == "process", keep_done=60)
def shorten(uses_global: bool) -> tuple[int, int]:
    precision = decimal.getcontext().prec
    (SAVED if uses_global else decimal.getcontext()).prec = 4
    return precision, os.getpid()

if __name__ == "__main__":
    app.queue("default", ordered=True)  # A prefetched job would get its copy before the change.
    results = [shorten.using(group="a").enqueue(uses_global) for uses_global in (False, True, False)]
    app.run(burst=True, concurrency=1)
    precisions, pids = zip(*(result.get(wait=0) for result in results))
    assert len(set(pids)) == 1
    print(*precisions)
"""


@pytest.fixture
def app() -> Iterator[rota.App]:
    """An app whose start-up code has set the precision to `INITIAL`."""
    with rota.open("memory://") as store, decimal.localcontext(prec=INITIAL):
        app = rota.App(store, task_defaults={"keep_done": 60})
        yield app
        app.close()


def swap_precision(precision: int) -> int:
    """Set the current precision, and return the previous one."""
    context = decimal.getcontext()
    previous, context.prec = context.prec, precision
    return previous


def define_task(app: rota.App, kind: str, *, at_once: int) -> Any:
    """Define a task that sets a precision, and waits until `at_once` jobs have done so.

    The task returns the precisions with which it started and ended.
    """
    barrier = threading.Barrier(at_once, timeout=WAIT_TIMEOUT)

    def run(precision: int) -> tuple[int, int]:
        first = swap_precision(precision)
        barrier.wait()
        return first, decimal.getcontext().prec

    async def arun(precision: int) -> tuple[int, int]:
        first = swap_precision(precision)
        await asyncio.to_thread(barrier.wait)
        return first, decimal.getcontext().prec

    def run_batch(precisions: list[int]) -> list[tuple[int, int]]:
        return [run(*precisions)]

    async def arun_batch(precisions: list[int]) -> list[tuple[int, int]]:
        return [await arun(*precisions)]

    decorator = app.microbatch(size=1, max_calls=at_once) if "microbatch" in kind else app.task
    return decorator({"thread": run, "async": arun, "microbatch": run_batch, "async microbatch": arun_batch}[kind])


@pytest.mark.parametrize("kind", ["thread", "async", "microbatch", "async microbatch"])
@pytest.mark.parametrize("runner", ["worker", "drain", "adrain"])
def test_a_change_reaches_no_concurrent_or_later_job(app: rota.App, kind: str, runner: str) -> None:
    task = define_task(app, kind, at_once=2 if runner == "worker" else 1)
    precisions = range(1, 7)
    results = [task.enqueue(precision) for precision in precisions]

    if runner == "worker":
        app.run(burst=True, concurrency=2)
    elif runner == "drain":
        app.drain()
    else:
        asyncio.run(app.adrain())

    assert [result.get(wait=0) for result in results] == [(INITIAL, precision) for precision in precisions]
    assert decimal.getcontext().prec == INITIAL


@pytest.mark.long
@pytest.mark.parametrize("executor", ["thread", "process"])
def test_later_jobs_start_with_the_settings_made_at_import(tmp_path: Path, executor: str) -> None:
    """One job changes its own context, and the next one changes the context that the module saved in a global."""
    write_files(tmp_path, {"script.py": SCRIPT})

    assert run_python(tmp_path, "script.py", executor) == "50 50 50\n"


def test_a_hooks_change_reaches_no_concurrent_or_later_job(app: rota.App) -> None:
    has_started, has_changed = threading.Event(), threading.Event()
    seen: dict[str, int] = {}

    @app.task
    def read(label: str) -> None:
        has_started.set()
        assert has_changed.wait(WAIT_TIMEOUT)
        seen[label] = decimal.getcontext().prec
        if label == "concurrent":
            read.enqueue("later")

    @app.task
    def fail() -> None:
        assert has_started.wait(WAIT_TIMEOUT)
        raise rota.Fail

    @app.on_dead
    def shorten(job: rota.CurrentJob, error: BaseException) -> None:
        seen["hook"] = swap_precision(4)
        has_changed.set()

    read.enqueue("concurrent")
    fail.enqueue()
    app.run(burst=True)

    assert seen == {"hook": INITIAL, "concurrent": INITIAL, "later": INITIAL}


def test_a_job_starts_with_the_same_traps(app: rota.App) -> None:
    traps = decimal.getcontext().traps
    traps[decimal.Inexact], traps[decimal.DivisionByZero] = True, False

    @app.task
    def divide() -> str:
        with pytest.raises(decimal.Inexact):
            decimal.Decimal(1) / 3
        quotient = decimal.Decimal(1) / 0
        decimal.getcontext().clear_traps()
        return str(quotient)

    results = [divide.enqueue() for _ in range(2)]
    app.run(burst=True, concurrency=1)

    assert [result.get(wait=0) for result in results] == ["Infinity"] * 2
    assert traps[decimal.Inexact]


def test_a_subclass_of_context_keeps_its_class(app: rota.App) -> None:
    class Money(decimal.Context):
        pass

    decimal.setcontext(Money())
    result = app.task(lambda: type(decimal.getcontext()).__name__, name="class_name").enqueue()
    app.run(burst=True)

    assert result.get(wait=0) == "Money"

"""Stored tracebacks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import rota
from support.wait import until
from support.workers import MEMORY, HandlerApp, counts, record


def broken() -> None:
    raise LookupError("no such mailbox")


def of_payload(payload: Any) -> None:
    broken()


def of_job(job: rota.Job) -> None:
    broken()


async def asynchronous(payload: Any) -> None:
    await asyncio.sleep(0)
    broken()


def retried(payload: Any) -> None:
    try:
        broken()
    except LookupError as error:
        raise rota.Retry(delay=60) from error


def handle_one(worker: HandlerApp, running: Any, mode: str, has_ended: Callable[[], bool]) -> None:
    """Let the worker handle one job, in a step or in a run."""
    if mode == "step":
        assert worker.drain_one()
        worker.close()
    else:
        running(worker)
        until(has_ended)


@pytest.mark.parametrize("has_around", [False, True])
@pytest.mark.parametrize("mode", ["step", "run"])
@pytest.mark.parametrize("function", [of_payload, of_job, asynchronous, retried])
@MEMORY
def test_traceback_starts_at_the_handler(
    store: rota.Store, running: Any, function: Any, mode: str, has_around: bool
) -> None:
    worker, queue = HandlerApp(store), store.queue("q", backoff=600)
    worker.handles("q")(function)
    if has_around:

        @worker.around
        def around() -> Any:
            yield

    job_id = queue.enqueue(1)
    handle_one(worker, running, mode, lambda: counts(worker) == {"retried": 1})
    lines = (record(queue, job_id).last_error or "").splitlines()
    assert lines[0] == "Traceback (most recent call last):"
    assert __file__ in lines[1]
    assert lines[1].endswith(f"in {function.__name__}")
    assert lines[-1] == "LookupError: no such mailbox"


@pytest.mark.parametrize("mode", ["step", "run"])
@MEMORY
def test_exception_with_broken_bool_is_stored(store: rota.Store, running: Any, mode: str) -> None:
    class Mismatch(Exception):
        def __bool__(self) -> bool:
            raise ValueError("a mismatch is neither true nor false")

    def raising(payload: Any) -> None:
        raise Mismatch("two rows")

    worker, queue = HandlerApp(store), store.queue("q", max_attempts=1)
    worker.handles("q")(raising)
    job_id = queue.enqueue(1)
    handle_one(worker, running, mode, lambda: record(queue, job_id).state == "dead")
    assert (record(queue, job_id).last_error or "").endswith("Mismatch: two rows")

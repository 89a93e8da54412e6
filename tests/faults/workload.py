"""The application under test. Its options are the defaults, except that leases and backoff are scaled down."""

from __future__ import annotations

import asyncio
import functools
import logging
import os
import signal
import time
from collections.abc import Iterator
from typing import Annotated, Any
from unittest.mock import patch

from pydantic import Field

import rota
from faults.history import PIPE_VARIABLE, Event, report
from rota.tasks.workflows.definitions import Suspended
from rota.worker.errors import IncompatiblePayload
from rota.worker.poller import Poller

LEASE = 4
MAX_RUNNING = 2
RATE = rota.Rate(10, per=1, burst=2)
RELEASE = int(os.environ.get("FAULTS_RELEASE", "0"))
"""Each rolling deployment increases it."""
KEEP = 24 * 3600
LEDGER = "ledger"
"""A queue without consumers. Its jobs are the writes that must happen exactly once."""
QUEUES: dict[str, dict[str, Any]] = {
    "threads": {},
    "async": {},
    "processes": {"concurrency": 1, "limits": ["tokens"]},
    "follow-ups": {},
    "ordered": {"ordered": True},
    "concurrency-limit": {"max_running": MAX_RUNNING},
    "rate-limit": {"rate": RATE},
    "transactions": {},
    "workflows": {},
    "releases": {},
    "micro-batches": {},
    "streams": {"limits": ["tokens"]},
    "partitioned": {"partitions": 8},
    "cron": {},
}
STORE_USERS = ("book", "flow", "saga", "reserve", "chain", "work_in_process", "answer")
"""The tasks whose own code calls the store, so that an outage can cost them an attempt."""
STREAMERS = ("answer", "work_in_process")

logger = logging.getLogger(__name__)
logger.addHandler(rota.JobLogHandler())
logger.setLevel(logging.INFO)
logger.propagate = False

app = rota.App(task_defaults={"backoff": 0.5, "keep_done": KEEP})
for name, options in QUEUES.items():
    app.queue(name, visibility=LEASE, **options)
if os.environ.get(PIPE_VARIABLE):
    # Only a worker that has counted no others exchanges acks for claims, but its count can be out of date.
    patch.object(Poller, "is_alone", lambda poller, queue: queue == "ordered").start()
    # With this many queues the fetcher is rarely free, so wait longer for a turn.
    patch("rota.worker.exchanger.MAX_TURN_WAIT", 0.2).start()


class PlannedError(Exception):
    """A task's own failure."""


def key_of(job: rota.CurrentJob | rota.records.JobRecord) -> str:
    return str(job.headers.get("rota-fire-time") or job.payload.get("key") or job.payload["item"])


def record(kind: Any, job: rota.CurrentJob, step: str | None = None) -> None:
    # Limits and order are promises about leases, so an attempt starts when it is claimed.
    at = job._job.claim.claimed_at / 1e6 if kind == "start" else time.time()
    report(Event(kind, at, str(job.queue), job.id, key_of(job), step))


@app.around
def record_attempt() -> Iterator[None]:
    job = rota.current_job()
    record("start", job)
    if job.queue in ("processes", "streams", "transactions", "workflows"):
        logger.info("attempt %d", job.attempts)
    try:
        yield
    except Suspended:
        record("wait", job)
        raise
    except rota.Snooze, IncompatiblePayload:
        record("release", job)
        raise
    record("end", job)


@app.on_success
def record_success(job: rota.CurrentJob, result: object) -> None:
    record("on_success", job)


@app.on_dead
def record_death(job: rota.CurrentJob, error: BaseException) -> None:
    record("on_dead", job)


@app.task(queue="threads")
def work(key: str, seconds: float = 0, failures: int = 0) -> str:
    time.sleep(seconds)
    if rota.current_job().attempts <= failures:
        raise PlannedError(key)
    return key


@app.task(queue="ordered")
def work_without_result(key: str, seconds: float) -> None:
    """Its ack can be part of an exchange."""
    time.sleep(seconds)


@app.task(queue="async")
async def work_async(key: str, seconds: float) -> str:
    await asyncio.sleep(seconds)
    return key


@app.task(queue="processes", processes=True)
def work_in_process(key: str, seconds: float) -> str:
    rota.current_job().spend("tokens", 10)
    rota.current_job().emit(key)
    time.sleep(seconds)
    return chain(key)


@app.task(queue="follow-ups")
def chain(key: str) -> str:
    work.using(queue="follow-ups", unique_key=key, unique_for=KEEP).enqueue(f"{key}/next")
    return key


@app.task(queue="transactions")
def book(key: str) -> None:
    with app.store.transaction() as tx:
        tx.enqueue(LEDGER, {"key": f"{key}/booked"})
        rota.current_job().ack(tx=tx)


@rota.atomic(lambda: app.store.transaction())
def book_step(tx: rota.Transaction, key: str) -> None:
    record("step", rota.current_job(), "book")
    tx.enqueue(LEDGER, {"key": f"{key}/booked"})


def join_step(child_key: str) -> str:
    record("step", rota.current_job(), "join")
    return child_key.removesuffix("/0")


@app.task(queue="workflows")
def flow(key: str) -> str:
    job = rota.current_job()
    job.step("book", book_step, key)
    job.sleep("rest", 0.1)
    children = job.gather("children", [work.using(queue="workflows").item(f"{key}/{n}") for n in range(2)])
    return job.step("join", join_step, children[0])


def saga_step(step: str) -> None:
    record("step", rota.current_job(), step)


@app.task(queue="workflows")
def reserve(key: str, parent: int) -> None:
    """A plain child that is still running when its parent is cancelled."""
    saga.get_result(parent).cancel()
    time.sleep(0.2)
    saga_step("reserve")


@app.task(queue="workflows")
def saga(key: str) -> str:
    """A workflow whose child cancels it. It returns to keep its record, unless it is a child itself."""
    job = rota.current_job()
    try:
        job.parallel({name: functools.partial(saga_step, name) for name in ("hold", "quote")})
        if "/" in key:
            # This leg is deleted once it is cancelled, which leaves its child for the sweep.
            job.gather("visa", [work.using(queue="workflows").item(f"{key}/visa")])
            job.sleep("rest", LEASE)
        else:
            job.gather("legs", [saga.item(f"{key}/leg-0"), reserve.item(f"{key}/leg-1", job.id)])
    except rota.Cancelled, rota.ChildFailed:
        with job.shield():
            job.step("undo", saga_step, "undo")
        if "/" in key:
            raise
    return key


@app.microbatch(size=5, wait=0.3, queue="micro-batches", backoff=lambda attempt, error: 0.1 * attempt)
def work_in_batch(keys: list[str]) -> list[str]:
    if any(key.endswith("00") for key in keys):
        raise PlannedError
    return keys


@app.task(queue="streams")
async def answer(key: str) -> str:
    job = rota.current_job()
    await job.aspend("tokens", 100)
    for letter in key:
        job.emit(letter)
        await asyncio.sleep(0.05)
    return key


@app.task(queue="releases", name=f"new-in-{RELEASE}", aliases=[f"new-in-{old}" for old in range(RELEASE)])
def new_task(key: str) -> str:
    """A task that the workers of earlier releases do not have."""
    return key


@app.task(queue="releases")
def new_argument(key: str, release: Annotated[int, Field(le=RELEASE)]) -> str:
    """A task whose argument the workers of earlier releases cannot read."""
    return key


@app.task(queue="threads")
def poison(key: str) -> None:
    time.sleep(0.2)
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(queue="cron")
def tick() -> None: ...


app.schedule(1, tick.item())

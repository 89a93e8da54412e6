"""A handler's own `heartbeat(extend)` beside the worker's renewals. Contract: K8."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import psycopg
import pytest

import rota
from rota.testing import ManualClock
from support.faults import Faults
from support.wait import FOREVER, until
from support.workers import MEMORY, HandlerApp, counts, record

pytestmark = pytest.mark.usefixtures("frequent_renewals")


def wait_for_renewals(faults: Faults) -> None:
    """A renewal that raced with the extension shortens it, and the next restores it. Calls count as they start."""
    calls = faults.calls["heartbeat"]
    until(lambda: faults.calls["heartbeat"] >= calls + 3)


def test_renewals_keep_an_extension_until_it_runs_out(
    manual_store: rota.Store, clock: ManualClock, running: Any, style: str
) -> None:
    faults, app, extended = Faults(manual_store), HandlerApp(manual_store), threading.Event()

    def handle(job: Any) -> None:
        job.heartbeat(120)
        job.progress(0.5)
        extended.set()
        job.lost.wait(FOREVER)

    async def ahandle(job: Any) -> None:
        await job.heartbeat(120)
        extended.set()
        await asyncio.sleep(FOREVER)

    app.handles("q", visibility=10)(handle if style == "sync" else ahandle)
    queue = manual_store.queue("q")
    job_id, start = queue.enqueue(1), clock.now()
    running(app)
    until(extended.is_set)
    wait_for_renewals(faults)
    assert record(queue, job_id).claim_expires_at == start + 120

    clock.advance(115)
    until(lambda: record(queue, job_id).claim_expires_at == start + 125)
    queue.cancel(job_id)
    until(lambda: counts(app) == {"lost": 1})


@MEMORY
def test_extension_survives_a_renewal_in_flight_and_a_cancel_is_noticed(
    manual_store: rota.Store, clock: ManualClock, running: Any
) -> None:
    faults, app, jobs = Faults(manual_store), HandlerApp(manual_store), list[Any]()

    @app.handles("q", visibility=10)
    def handle(job: Any) -> None:
        jobs.append(job)
        job.lost.wait(FOREVER)

    def extend_first(args: Any) -> None:
        if jobs:
            jobs.pop().heartbeat(120)

    faults.fails["heartbeat"] = extend_first
    queue = manual_store.queue("q")
    job_id = queue.enqueue(1)
    running(app)
    until(lambda: faults.calls["heartbeat"] and app.health().queues[0].running and not jobs)
    wait_for_renewals(faults)
    assert record(queue, job_id).claim_expires_at == clock.now() + 120

    queue.cancel(job_id)
    until(lambda: counts(app) == {"lost": 1})


@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
def test_extension_of_a_locked_job_follows_once_the_lock_is_gone(
    manual_store: rota.Store, clock: ManualClock, running: Any, url: str
) -> None:
    """The store skips a locked job, and the worker's own renewals lock it for a moment."""
    app, extended = HandlerApp(manual_store), threading.Event()

    @app.handles("q", visibility=10)
    def handle(job: Any) -> None:
        with psycopg.connect(url) as other:
            other.execute("SELECT FROM rota.jobs FOR UPDATE")
            job.heartbeat(120)
        extended.set()
        job.lost.wait(FOREVER)

    queue = manual_store.queue("q")
    job_id = queue.enqueue(1)
    running(app)
    until(extended.is_set)
    until(lambda: record(queue, job_id).claim_expires_at == clock.now() + 120)
    queue.cancel(job_id)
    until(lambda: counts(app) == {"lost": 1})

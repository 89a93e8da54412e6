"""A store as a busy company has it: 2,000,000 jobs in 100,000 groups and 50 queues, and 20,000 dead letters."""

from __future__ import annotations

import itertools
import json
import smtplib
import time
import traceback
from collections.abc import Callable

import rota
from rota import JobSpec
from rota.core.models import NewMetric, WorkerReport
from rota.testing import ManualClock

JOBS = 2_000_000
GROUPS = 100_000
DEAD = 20_000
DONE = 20_000
PAUSED = 1_000
# The largest queue has half of all jobs and groups, the second a quarter, and the others share the rest.
LARGEST, SECOND, *OTHERS = ("orders", "mails", *(f"reports-{number}" for number in range(1, 49)))
_BATCH = 20_000


def fill(url: str, jobs: int = JOBS) -> None:
    """Fill an empty store. The jobs, groups and dead letters are in proportion to ``jobs``."""
    share = jobs / JOBS
    clock = ManualClock(time.time() - 1_800)
    with rota.open(url, clock=clock) as store:
        store.configure(LARGEST, ordered=True, on_dead="pause")
        # The first jobs are those that end, because workers claim them first.
        mails = store.queue(SECOND, max_attempts=1, keep_done=86_400)
        _enqueue(mails, round((DEAD + DONE) * share), round(GROUPS * share / 4))
        for count, end in ((DONE, _succeed), (DEAD, _fail)):
            _end(store, SECOND, round(count * share), clock, end)
        _enqueue(store.queue(LARGEST), jobs // 2, round(GROUPS * share / 2))
        _enqueue(mails, jobs // 4, round(GROUPS * share / 4))
        for name in OTHERS:
            _enqueue(store.queue(name), jobs // 4 // len(OTHERS), round(GROUPS * share / 4 / len(OTHERS)))
        for number in range(round(PAUSED * share)):
            store.queue(LARGEST).pause(f"customer-{number}", reason="the card was refused")


def report(url: str) -> None:
    """Store what 50 workers report in an hour, because stores forget it after two."""
    clock = ManualClock(time.time() - 3_600)
    queues = (LARGEST, SECOND, *OTHERS)
    about = {"host": "blue", "version": rota.__version__, "process": 1, "queues": queues, "concurrency": 100}
    with rota.open(url, clock=clock) as store:
        for minute in range(60):
            tallies = [NewMetric(name, f"{name}.task_{n}", 900, 3, 20, 9 * 10**8) for name in queues for n in range(3)]
            store._core.engine.monitoring.report(WorkerReport("blue-0", None, queues, tallies))
            store.log_action("ada@blue", f"rota redrive {SECOND} {minute}", queue=SECOND, outcome="1 job", ids=[minute])
            clock.advance(60)
        for number in range(50):
            running = [(id, LARGEST, f"{LARGEST}.task_1", int(time.time() * 1e6)) for id in range(20)]
            details = json.dumps(about | {"busy": 100, "running": running})
            store._core.engine.monitoring.report(WorkerReport(f"blue-{number}", details, (), ()))
        for number in range(200):
            store.schedules.put(f"report-{number}", f"{number % 60} 4 * * *", JobSpec({}, queue=OTHERS[0]))


def _enqueue(queue: rota.Queue, jobs: int, groups: int) -> None:
    """Store jobs of three tasks. Each group has its jobs far apart."""
    customers = itertools.cycle([f"customer-{number}" for number in range(groups)])
    for first in range(0, jobs, _BATCH):
        # Jobs with the same options are stored much faster.
        name = f"{queue.name}.task_{first // _BATCH % 3}"
        numbers = range(first, min(first + _BATCH, jobs))
        queue.enqueue_many([JobSpec({"order": number}, group=next(customers), name=name) for number in numbers])


def _end(store: rota.Store, name: str, count: int, clock: ManualClock, end: Callable[..., object]) -> None:
    """End jobs in the course of ten minutes."""
    for first in range(0, count, 100):
        clock.advance(600 * 100 / count)
        jobs = store.queue(name).claim_batch("worker-1", min(100, count - first))
        with store.transaction() as tx:
            for number, job in enumerate(jobs, first):
                end(job, number, tx)


def _succeed(job: rota.Job, number: int, tx: rota.Transaction) -> None:
    job.ack(tx=tx)


def _fail(job: rota.Job, number: int, tx: rota.Transaction) -> None:
    try:
        _deliver(number)
    except Exception:
        job.fail(traceback.format_exc(), tx=tx)


def _deliver(number: int) -> None:
    """Fail for one of three reasons."""
    if number % 100 == 0:
        raise KeyError(f"vat_id of {number}")
    if number % 10 == 0:
        raise ConnectionResetError(104, f"Connection reset by peer {number}")
    raise smtplib.SMTPServerDisconnected(f"No answer from 10.0.0.{number % 250}")

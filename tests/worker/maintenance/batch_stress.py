"""One process of the batch stress test. It finishes batch members in every possible way.

It ends when its standard input is closed and no job is left.
"""

from __future__ import annotations

import os
import random
import sys
import time
from contextlib import suppress
from typing import Any

import rota
from rota.model.rows import Settlement
from rota.worker.maintenance.batches import BatchMaintainer
from support.wait import WAIT_TIMEOUT

ENDS = ("ack", "ack", "ack", "ack", "result", "transaction", "transaction", "fail", "retry", "cancel", "expire")
# Short, so that a killed worker's jobs are soon redelivered.
VISIBILITY = 3


def make_item(end: str) -> rota.JobSpec[Any]:
    """Return a job whose payload says how to finish it."""
    return rota.JobSpec(
        end,
        expires=0 if end == "expire" else None,
        keep_done=3600 if end == "result" else 0,
        # Some die when their last attempt fails, others when its lease expires.
        max_attempts=2 if end == "retry" else 1_000,
    )


def work(store: rota.Store, rng: random.Random) -> None:
    """Claim and finish jobs."""
    queue = store.queue("parts")
    os.set_blocking(0, False)
    is_last = False
    while True:
        jobs = queue.claim_batch(f"worker-{os.getpid()}", rng.choice([1, 10, 50]), visibility=VISIBILITY)
        if jobs:
            finish(store, queue, jobs, rng)
            continue
        queue.sweep_expired()
        is_last = is_last or sys.stdin.buffer.raw.read(1) == b""  # type: ignore[attr-defined]
        if is_last and queue.stats().pending + queue.stats().processing == 0:
            return
        time.sleep(0.02)


def finish(store: rota.Store, queue: rota.Queue, jobs: list[rota.Job], rng: random.Random) -> None:
    """Settle most jobs in one call, and some in transactions that are slow or rolled back."""
    own = [job for job in jobs if job.payload == "transaction"]
    if own:
        with suppress(rota.LeaseLost, rota.EngineBusy, rota.TransactionAborted), store.transaction() as tx:
            for part in (own[::2], own[1::2]):
                queue.ack_batch(part, own[0].worker_id, tx=tx)
            time.sleep(rng.choice([0, 0.01]))
            if rng.random() < 0.2:
                tx.rollback()
    settlements = []
    for job in jobs:
        match job.payload:
            case "ack":
                settlements.append(Settlement(job.claim, "ack"))
            case "result":
                settlements.append(Settlement(job.claim, "ack", result='"x"'))
            case "fail":
                settlements.append(Settlement(job.claim, "fail"))
            case "retry":
                settlements.append(Settlement(job.claim, "retry", delay=0))
            case "cancel":
                queue.cancel(job.id)
    queue.context.engine.settle(settlements)


def run_worker(url: str, seed: int) -> None:
    with rota.open(url) as store:
        maintainer = BatchMaintainer(store.session)
        maintainer.start()
        work(store, random.Random(seed))
        maintainer.stop()
        maintainer.join(time.monotonic() + WAIT_TIMEOUT)

"""What one worker of a storm does: it ends the jobs of batches in all ways.

It ends when its standard input is closed and no job is left.
"""

from __future__ import annotations

import os
import random
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Any

import rota
from rota.core.models import Settlement
from rota.worker.chores import ChoresThread, look_at_batches

ENDS = ("ack", "ack", "ack", "ack", "result", "transaction", "transaction", "fail", "retry", "cancel", "expire")
# Claims of a killed worker lapse after so many seconds.
VISIBILITY = 3


def make_item(end: str) -> rota.JobSpec[Any]:
    """Return a job that says how it ends."""
    return rota.JobSpec(
        end,
        expires=0 if end == "expire" else None,
        keep_done=3600 if end == "result" else 0,
        # Some die when their last attempt fails, others when it lapses.
        max_attempts=2 if end == "retry" else 1_000,
    )


def work(store: rota.Store, rng: random.Random) -> None:
    """Claim jobs and end them."""
    queue = store.queue("parts")
    os.set_blocking(0, False)
    is_last = False
    while True:
        jobs = queue.claim_batch(f"worker-{os.getpid()}", rng.choice([1, 10, 50]), visibility=VISIBILITY)
        if jobs:
            finish(store, queue, jobs, rng)
            continue
        is_last = is_last or sys.stdin.buffer.raw.read(1) == b""  # type: ignore[attr-defined]
        if is_last and queue.stats().pending + queue.stats().processing == 0:
            return
        time.sleep(0.005)


def finish(store: rota.Store, queue: rota.Queue, jobs: list[rota.Job], rng: random.Random) -> None:
    """End jobs: most of them together, as a worker does, and some in transactions that are long or rolled back."""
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
                settlements.append(Settlement(job._claim, "ack"))
            case "result":
                settlements.append(Settlement(job._claim, "ack", result='"x"'))
            case "fail":
                settlements.append(Settlement(job._claim, "fail"))
            case "retry":
                settlements.append(Settlement(job._claim, "retry", delay=0))
            case "cancel":
                queue.cancel(job.id)
    queue._engine.settle(settlements)


def sweep(store: rota.Store) -> float:
    """Sweep the queue more often than a worker does."""
    store.queue("parts").sweep_expired()
    return 0.3


def take_part(url: str, seed: int) -> None:
    with rota.open(url) as store:
        rng = random.Random(seed)
        chores = [partial(sweep, store), partial(look_at_batches, store)]
        thread = ChoresThread(chores, store.session.notifier, rng.random)
        thread.start()
        work(store, rng)
        thread.stop()
        thread.join()

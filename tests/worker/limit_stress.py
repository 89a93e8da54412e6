"""One process of the limit stress test.

It claims jobs until it is killed or its standard input is closed, and logs each lease.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import sys
import time
from pathlib import Path
from typing import Any

import rota

QUEUES = ("mails", "reports")


def run_worker(url: str, seed: str, log_path: Path, visibility: float, longest: float) -> None:
    rng = random.Random(seed)
    os.set_blocking(0, False)
    with rota.open(url) as store, open(log_path, "a", encoding="utf-8") as file:

        def log(event: str, job: rota.Job, *values: Any) -> None:
            file.write(json.dumps([event, job.queue, job.id, job.claimed_at, *values]) + "\n")
            file.flush()

        queues = [store.queue(name) for name in QUEUES]
        while sys.stdin.buffer.raw.read(1) != b"":  # type: ignore[attr-defined]
            jobs = rng.choice(queues).claim_batch("worker", rng.randint(1, 3), visibility=visibility, wait=0.2)
            for job in jobs:
                log("claimed", job, job.claim_expires_at)
            for job in jobs:
                time.sleep(rng.uniform(0, longest))
                # The lease may end at any moment from here on.
                log("ending", job, time.time())
                # After a lock timeout, the lease simply expires.
                with contextlib.suppress(rota.EngineBusy):
                    job.ack() if rng.random() < 0.7 else job.release()

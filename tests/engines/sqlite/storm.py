"""What one process of a storm does.

Each process appends what it did to a log of its own. ``time.monotonic`` is the same clock in all processes.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, cast

from rota.core.clock import wall_clock
from rota.core.models import Claim, NewJob, Outcome, Settlement
from rota.core.rules import DEFAULT_JOB_OPTIONS
from rota.core.units import MICROSECONDS
from rota.engines.protocol import QueueEngine
from rota.engines.sqlite import open_sqlite

GROUPS = 6
JOBS_PER_PROCESS = 300
VISIBILITY = 3 * MICROSECONDS
STAMP = DEFAULT_JOB_OPTIONS._replace(max_attempts=None)

Log = Callable[..., None]
Role = Callable[[QueueEngine, random.Random, Log], None]


class Run(NamedTuple):
    """The time in which a worker certainly had a job, because it knew of its claim and had not settled it."""

    job: int
    group: str
    began: float
    ended: float
    outcome: str


def enqueue(queue: QueueEngine, rng: random.Random, log: Log) -> None:
    for _ in range(JOBS_PER_PROCESS // 3):
        jobs = [NewJob("1", STAMP, group=f"group {rng.randrange(GROUPS)}") for _ in range(3)]
        log(enqueued=queue.enqueue_many(jobs) if rng.random() < 0.5 else [queue.enqueue(job) for job in jobs])


def work(queue: QueueEngine, rng: random.Random, log: Log) -> None:
    """Claim and settle until the parent closes the standard input and no job is left."""
    os.set_blocking(0, False)
    stopping = False
    while True:
        claims = queue.claim(f"worker {os.getpid()}", rng.choice([1, 1, 4]), VISIBILITY, None)
        began = time.monotonic()
        if not claims:
            stopping = stopping or sys.stdin.buffer.raw.read(1) == b""  # type: ignore[attr-defined]
            if stopping and queue.stats()[:2] == (0, 0):
                return
            time.sleep(0.002)
            continue
        log(claimed=[claim.id for claim in claims])
        time.sleep(rng.choice([0, 0, 0.001]))
        settle(queue, claims, began, rng, log)


def settle(queue: QueueEngine, claims: list[Claim], began: float, rng: random.Random, log: Log) -> None:
    outcomes = [cast(Outcome, rng.choice(["ack", "ack", "ack", "retry", "release"])) for _ in claims]
    settlements = [Settlement(claim, outcome, delay=0) for claim, outcome in zip(claims, outcomes, strict=True)]
    ended = time.monotonic()
    valid = queue.ack_many(claims) if set(outcomes) == {"ack"} else queue.settle(settlements)
    # A claim that has lapsed meanwhile says nothing.
    runs = zip(claims, outcomes, valid, strict=True)
    log(runs=[Run(claim.id, claim.group or "", began, ended, outcome) for claim, outcome, is_valid in runs if is_valid])


def take_part(role: Role, path: str, seed: str, log_path: Path, options: dict[str, Any]) -> None:
    engine = open_sqlite(path, url=path, now=wall_clock, durability="normal", busy_timeout=60)
    queue = engine.queue("storm", options)
    with open(log_path, "a", encoding="utf-8") as file:

        def log(**entry: Any) -> None:
            file.write(json.dumps(entry) + "\n")
            file.flush()

        role(queue, random.Random(seed), log)
    engine.close()


def open_and_enqueue(path: str, start: float) -> None:
    time.sleep(max(0, start - time.time()))
    engine = open_sqlite(path, url="", now=wall_clock, durability="normal", busy_timeout=60)
    engine.queue("queue", {}).enqueue(NewJob("1", STAMP))
    engine.close()

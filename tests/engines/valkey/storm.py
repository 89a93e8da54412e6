"""One process of a storm: ``python -m valkey.storm URL PARTITIONS SEED LOG``. It works until its input ends.

It enqueues, claims and acks while others kill servers and processes, and notes what it does and what was confirmed.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
from typing import NamedTuple

import rota
from rota.errors import EngineUnavailable, OutcomeUnknown


class Event(NamedTuple):
    """What has happened to a job."""

    at: float
    """By the monotonic clock, which all processes share."""
    kind: str
    """Its enqueue, a claim or an ack was confirmed, or an ack was "tried", whose outcome is not known before."""
    id: int
    group: str | None


def is_over() -> bool:
    """Return whether the parent has closed the standard input."""
    return sys.stdin.buffer.raw.read(1) == b""  # type: ignore[attr-defined]


def open_store(url: str) -> rota.Store:
    """Open the store as soon as there is a server."""
    while True:
        try:
            return rota.open(url)
        except EngineUnavailable:
            time.sleep(0.05)


def main(url: str, partitions: str, seed: str, log_path: str) -> None:
    rng = random.Random(int(seed))
    os.set_blocking(0, False)
    with open_store(url) as store, open(log_path, "w", encoding="utf-8") as file:
        queue = store.queue("storm", partitions=int(partitions), ordered=True, max_attempts=None)

        def note(kind: str, ids: list[int], groups: list[str | None]) -> None:
            at = time.monotonic()
            file.writelines(json.dumps(Event(at, kind, *job)) + "\n" for job in zip(ids, groups, strict=True))
            file.flush()

        while not is_over():
            try:
                groups = [rng.choice([None, *"abcdefgh"])] * rng.randint(1, 3)
                note("enqueued", queue.enqueue_many([rota.JobSpec(0, group=group) for group in groups]), groups)
                jobs = queue.claim_batch(f"worker {seed}", rng.randint(1, 6), visibility=2)
                note("claimed", [job.id for job in jobs], [job.group for job in jobs])
                for job in jobs:
                    note("tried", [job.id], [job.group])
                    if job.ack():
                        note("acked", [job.id], [job.group])
            except (EngineUnavailable, OutcomeUnknown):
                time.sleep(0.05)


if __name__ == "__main__":
    main(*sys.argv[1:])

"""A client for the crash test: `python -m engines.valkey.stress URL PARTITIONS SEED LOG`.

It enqueues, claims and acks until its standard input is closed, and logs each confirmed operation.
"""

from __future__ import annotations

import json
import math
import os
import random
import sys
import time
from typing import NamedTuple

import rota
from rota.errors import EngineUnavailable, OutcomeUnknown


class Event(NamedTuple):
    """An entry in the log."""

    at: float
    """Monotonic time, which is comparable across processes."""
    kind: str
    """One of "enqueued", "claimed", "acked", and "tried", which is logged before sending an ack."""
    id: int
    group: str | None


def should_stop() -> bool:
    """Return whether the parent has closed the standard input."""
    return sys.stdin.buffer.raw.read(1) == b""  # type: ignore[attr-defined]


def open_store(url: str) -> rota.Store:
    """Open the store once the server is up."""
    while True:
        try:
            return rota.open(url)
        except EngineUnavailable:
            time.sleep(0.05)


def main(url: str, partitions: str, seed: str, log_path: str) -> None:
    rng = random.Random(int(seed))
    os.set_blocking(0, False)
    with open_store(url) as store, open(log_path, "w", encoding="utf-8") as file:
        queue = store.queue("stress", partitions=int(partitions), ordered=True, max_attempts=math.inf)

        def log(kind: str, ids: list[int], groups: list[str | None]) -> None:
            at = time.monotonic()
            file.writelines(json.dumps(Event(at, kind, *job)) + "\n" for job in zip(ids, groups, strict=True))
            file.flush()

        while not should_stop():
            try:
                groups = [rng.choice([None, *"abcdefgh"])] * rng.randint(1, 3)
                log("enqueued", queue.enqueue_many([rota.JobSpec(0, group=group) for group in groups]), groups)
                jobs = queue.claim_batch(f"worker {seed}", rng.randint(1, 6), visibility=2)
                log("claimed", [job.id for job in jobs], [job.group for job in jobs])
                for job in jobs:
                    log("tried", [job.id], [job.group])
                    if job.ack():
                        log("acked", [job.id], [job.group])
            except EngineUnavailable, OutcomeUnknown:
                time.sleep(0.05)


if __name__ == "__main__":
    main(*sys.argv[1:])

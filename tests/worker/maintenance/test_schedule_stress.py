"""Each fire time yields exactly one job while workers are killed at random."""

from __future__ import annotations

import random
import time
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import rota
from support.forks import PROCESSES
from support.wait import WAIT_TIMEOUT, until

from .schedule_stress import SharedClock, work

WORKERS = 10
MINUTES = 10
START = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("engine", "days"),
    [("sqlite", 1), *(pytest.param(name, 15, marks=pytest.mark.long) for name in ("sqlite", "postgresql", "valkey"))],
    indirect=["engine"],
)
def test_each_fire_time_yields_exactly_one_job(url: str, days: int) -> None:
    """Contract: S1, S2, S5."""
    rng, longest = random.Random(days), max(60, 24 * days)
    now, end = START, START + timedelta(days=days)
    # No lock, because a killed process would never release it.
    value = PROCESSES.RawValue("q", round(now.timestamp()) * 1_000_000)

    def start() -> Any:
        process = PROCESSES.Process(target=work, args=(url, value), daemon=True)
        process.start()
        return process

    with rota.open(url, clock=SharedClock(value)) as store:
        store.schedules.put("report", f"*/{MINUTES} * * * *", rota.JobSpec("x"), missed="all")
        workers = [start() for _ in range(WORKERS)]
        try:
            while now < end:
                # Often, several fire times are due at once.
                now = min(now + timedelta(minutes=rng.randrange(1, longest)), end)
                value.value = round(now.timestamp()) * 1_000_000
                if rng.random() < 0.2:
                    time.sleep(rng.uniform(0, 0.05))
                    number = rng.randrange(WORKERS)
                    workers[number].kill()
                    workers[number].join(WAIT_TIMEOUT)
                    workers[number] = start()
                until(lambda now=now: store.schedules.get("report").next_at > now.timestamp())  # type: ignore[union-attr]
        finally:
            for process in workers:
                process.kill()
            for process in workers:
                process.join(WAIT_TIMEOUT)
        collected = [job.headers["rota-fire-time"] for job in store.queue("default").jobs(limit=100_000)]

    slots = [START + timedelta(minutes=MINUTES * number) for number in range(1, days * 24 * 60 // MINUTES + 1)]
    assert sorted(collected) == [f"{slot:%Y-%m-%dT%H:%M:%SZ}" for slot in slots]

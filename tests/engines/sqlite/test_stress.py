"""Processes enqueue, claim and settle concurrently while workers are killed with SIGKILL."""

import json
import math
import os
import random
import select
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import rota
from support.forks import Fork
from support.sqlite import count_jobs_externally
from support.wait import until

PRODUCERS, WORKERS, KILLS = 2, 4, 5
JOBS_PER_PRODUCER = 300
GROUPS = 6


class Run(NamedTuple):
    """A period in which a worker certainly held a job's lease. All processes share the monotonic clock."""

    start: float
    end: float
    job_id: int
    group: str
    outcome: str


def produce(queue: Any, rng: random.Random) -> Iterator[dict[str, Any]]:
    for _ in range(JOBS_PER_PRODUCER // 3):
        jobs = [rota.JobSpec("job", group=f"tenant {rng.randrange(GROUPS)}") for _ in range(3)]
        yield {"enqueued": queue.enqueue_many(jobs)}


def work(queue: Any, rng: random.Random) -> Iterator[dict[str, Any]]:
    """Process jobs until stdin is closed and the queue is empty."""
    while not (select.select([sys.stdin], [], [], 0.002)[0] and not queue.jobs(limit=1)):
        jobs = queue.claim_batch(f"worker {os.getpid()}", rng.choice([1, 1, 4]), visibility=2)
        start = time.monotonic()
        yield {"claimed": [job.id for job in jobs]}
        for job in jobs:
            time.sleep(0.002)
            outcome = rng.choice(["ack", "ack", "ack", "retry", "release"])
            end = time.monotonic()
            if getattr(job, outcome)():
                yield {"runs": [Run(start, end, job.id, job.group, outcome)]}


def participate(role: Any, path: Path, options: dict[str, Any], seed: float) -> None:
    with (
        rota.open(f"sqlite:///{path}?durability=normal&busy_timeout=60") as store,
        path.with_name(f"{os.getpid()}.log").open("a") as log,
    ):
        for entry in role(store.queue("stress", max_attempts=math.inf, backoff=0, **options), random.Random(seed)):
            print(json.dumps(entry), file=log, flush=True)


def read_logs(directory: Path, key: str) -> list[Any]:
    lines = [line for log in directory.glob("*.log") for line in log.read_text().splitlines() if line.endswith("}")]
    return [value for line in lines for value in json.loads(line).get(key, ())]


def peak_concurrency(runs: list[Run]) -> int:
    return max(sum(other.start <= run.start < other.end for other in runs) for run in runs)


@pytest.mark.long
@pytest.mark.parametrize("options", [{"ordered": True}, {"max_running_per_group": 3}, {}], ids=str)
@pytest.mark.parametrize("seed", ["0"])
def test_no_job_is_lost_duplicated_or_over_its_limit(path: Path, options: dict[str, Any], seed: str) -> None:
    """Contract: Q13, L3, L5, L11."""
    rng = random.Random(seed)

    def start(role: Any) -> Fork:
        return Fork(participate, role, path, options, rng.random())

    workers = [start(work) for _ in range(WORKERS)]
    producers = [start(produce) for _ in range(PRODUCERS)]
    for kill in range(1, KILLS + 1):
        until(lambda kill=kill: len(read_logs(path.parent, "claimed")) > 80 * kill)
        workers.pop(0).kill()
        workers.append(start(work))
    for process in (*producers, *workers):
        process.finish()

    by_job, by_group = defaultdict(list), defaultdict(list)
    for run in sorted(map(Run._make, read_logs(path.parent, "runs"))):
        by_job[run.job_id].append(run)
        by_group[run.group].append(run)
    assert set(read_logs(path.parent, "enqueued")) == set(read_logs(path.parent, "claimed"))
    acks = Counter(run.job_id for runs in by_job.values() for run in runs if run.outcome == "ack")
    assert set(acks.values()) == {1}
    assert len(acks) >= PRODUCERS * JOBS_PER_PRODUCER - KILLS  # A killed worker may not have logged its last ack.
    assert max(map(peak_concurrency, by_job.values())) == 1
    peak = max(map(peak_concurrency, by_group.values()))
    assert peak <= options.get("max_running_per_group", 1) if options else peak > 1
    if "ordered" in options:
        assert all(earlier.job_id <= later.job_id for runs in by_group.values() for earlier, later in pairwise(runs))
    assert count_jobs_externally(path) == 0

"""Rota's cost per job as the backlog and the number of groups grow."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import rota
from bench import timing
from bench.servers import Server
from bench.workloads import Samples

# The number of waiting jobs, and the number of groups they are spread over.
SHAPES = {
    "1,000 jobs": (1_000, None),
    "1,000,000 jobs": (1_000_000, None),
    "1 group": (200_000, 1),
    "100,000 groups": (200_000, 100_000),
}


def cost_per_job(shape: str, rounds: int, server: Server) -> Samples:
    """Measure the CPU microseconds, client plus server, of one unbatched enqueue, claim and ack."""
    backlog, group_count = SHAPES[shape]
    url = server.reset()
    groups = itertools.cycle([f"tenant-{index}" for index in range(group_count)] if group_count else [None])
    with rota.open(f"{url}?create=true" if url.startswith("postgresql") else url) as store:
        queue = store.queue("bench")

        def fill(_: int) -> None:
            queue.enqueue_many([rota.JobSpec("payload", group=next(groups)) for _ in range(1000)])

        with ThreadPoolExecutor(2) as threads:  # Keeps both the client and the server busy.
            list(threads.map(fill, range(backlog // 1000)))

        def sample(seconds: float) -> float:
            cpu_before = server.cpu_seconds() + time.process_time()
            jobs, deadline = 0, time.monotonic() + seconds
            while time.monotonic() < deadline:
                queue.enqueue("payload", group=next(groups))
                queue.claim_one(wait=10).ack()
                jobs += 1
            return (time.process_time() + server.cpu_seconds() - cpu_before) / jobs * 1e6

        sample(0.5)  # Warm up caches and query plans.
        for _ in range(rounds):
            yield "Rota", {shape: sample(timing.SECONDS)}

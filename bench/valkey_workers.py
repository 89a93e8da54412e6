"""Compare the worker with those of arq and RQ on one Valkey or Redis server.

    pip install arq rq
    python -m bench.valkey_workers [--rounds 5]

Each library works off its queue with a handler that does nothing, and the libraries take turns. Rota and arq run 100
async handlers at once. RQ starts a process for each job. All else is as it is by default: arq and RQ also store
results. The time goes from the start of the worker until its last job has ended.

By default, arq looks for jobs every half a second and takes 500 each time. "arq, no pauses" looks again at once.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

JOBS = {"rota": 20_000, "arq": 5_000, "arq, no pauses": 5_000, "rq": 200}
# How many times as fast as the others Rota has to be.
GOALS = {"arq": 1, "arq, no pauses": 1, "rq": 5}


def do_nothing() -> None:
    """Be the job of RQ, which finds it by its name."""


def work_rota(port: int, jobs: int) -> float:
    import rota

    with rota.open(f"valkey://127.0.0.1:{port}/0?durability=snapshot") as store:
        store.queue("mail").enqueue_many(["x"] * jobs)
        app = rota.App(store)
        app.queue("mail", concurrency=100)
        left = jobs

        @app.handler("mail")
        async def handle(payload: str) -> None:
            nonlocal left
            left -= 1
            if not left:
                app.stop()

        start = time.perf_counter()
        app.run()
        took = time.perf_counter() - start
        assert store.queue("mail").stats().pending == store.queue("mail").stats().processing == 0
        return took


def work_arq(port: int, jobs: int, **options: Any) -> float:
    from arq import Worker, create_pool, func
    from arq.connections import RedisSettings

    async def handle(context: object) -> None:
        pass

    async def work() -> float:
        settings = RedisSettings(port=port, database=1)
        pool = await create_pool(settings)
        for _ in range(0, jobs, 100):
            await asyncio.gather(*(pool.enqueue_job("handle") for _ in range(100)))
        worker = Worker([func(handle, name="handle")], redis_settings=settings, max_jobs=100, burst=True, **options)
        start = time.perf_counter()
        await worker.main()
        took = time.perf_counter() - start
        assert worker.jobs_complete == jobs
        await worker.close()
        return took

    return asyncio.run(work())


def work_rq(port: int, jobs: int) -> float:
    from redis import Redis
    from rq import Queue, Worker

    connection = Redis(port=port, db=2)
    queue = Queue("mail", connection=connection)
    for _ in range(jobs):
        queue.enqueue("bench.valkey_workers.do_nothing")
    worker = Worker([queue], connection=connection)
    start = time.perf_counter()
    worker.work(burst=True, logging_level="ERROR")
    return time.perf_counter() - start


WORK = {"rota": work_rota, "arq": work_arq, "arq, no pauses": partial(work_arq, poll_delay=0), "rq": work_rq}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.valkey_workers")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--work", nargs=2, metavar=("LIBRARY", "PORT"), help="run one worker and print its time")
    options = parser.parse_args()
    if options.work:
        library, port = options.work
        print(WORK[library](int(port), JOBS[library]))
        return

    sys.path.insert(0, str(Path(__file__).parent.parent / "tests"))
    from support.valkey import Server

    rates: dict[str, list[float]] = {library: [] for library in WORK}
    server = Server()
    try:
        for _ in range(options.rounds):
            for library, each in rates.items():
                command = [sys.executable, "-m", "bench.valkey_workers", "--work", library, str(server.port)]
                output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
                each.append(JOBS[library] / float(output.split()[-1]))
    finally:
        server.close()
    for library, each in rates.items():
        print(f"{library}: {median(each):,.0f} jobs/s, rounds {' '.join(f'{rate:,.0f}' for rate in each)}")
    for library, goal in GOALS.items():
        factor = median(own / other for own, other in zip(rates["rota"], rates[library], strict=True))
        print(f"Rota does {factor:.1f} times as many jobs as {library}{'' if factor > goal else ' MISSED'}")


if __name__ == "__main__":
    main()

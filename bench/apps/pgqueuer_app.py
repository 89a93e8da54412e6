import asyncio
import json
import os
from contextlib import asynccontextmanager, nullcontext

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, AsyncpgPoolDriver, PgQueuer, Queries

from bench.apps import BATCH_SIZE, CONCURRENCY, JOB_SECONDS, URL, async_work

HARD_LIMIT = "BENCH_HARD_LIMIT" in os.environ

queries: Queries


async def skip_reset(connection):
    """Save the round trip with which the pool resets a connection."""


@asynccontextmanager
async def connect():
    global queries
    queries = Queries(AsyncpgPoolDriver(await asyncpg.create_pool(URL, min_size=1, max_size=10, reset=skip_reset)))
    await queries.install()
    yield


async def aenqueue(*call):
    await queries.enqueue("work", json.dumps(call).encode())


async def enqueue_many(calls):
    await queries.enqueue(["work"] * len(calls), [json.dumps(call).encode() for call in calls], [0] * len(calls))


async def run_worker():
    app = PgQueuer(AsyncpgDriver(await asyncpg.connect(URL)))
    # A semaphore limits concurrency without shrinking the batches that PgQueuer fetches. But only its own
    # hard limit keeps it from loading the whole backlog.
    slots = asyncio.Semaphore(CONCURRENCY) if JOB_SECONDS and not HARD_LIMIT else nullcontext()

    @app.entrypoint("work")
    async def handle(job):
        async with slots:
            await async_work(*json.loads(job.payload))

    # 0 means no limit. The default is twice the batch size.
    await app.run(batch_size=BATCH_SIZE or 500, max_concurrent_tasks=CONCURRENCY if HARD_LIMIT else 0)


if __name__ == "__main__":
    uvloop.run(run_worker())

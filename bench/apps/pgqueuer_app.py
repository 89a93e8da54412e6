import asyncio
import json
from contextlib import asynccontextmanager, nullcontext

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, PgQueuer, Queries

from bench.apps import CONCURRENCY, JOB_SECONDS, URL, async_work

queries: Queries


@asynccontextmanager
async def connect():
    global queries
    queries = Queries(AsyncpgDriver(await asyncpg.connect(URL)))
    await queries.install()
    yield


async def enqueue(*call):
    await queries.enqueue("work", json.dumps(call).encode())


async def enqueue_many(calls):
    await queries.enqueue(["work"] * len(calls), [json.dumps(call).encode() for call in calls], [0] * len(calls))


async def run_worker():
    app = PgQueuer(AsyncpgDriver(await asyncpg.connect(URL)))
    # A semaphore limits concurrency without shrinking the batches that PgQueuer fetches.
    slots = asyncio.Semaphore(CONCURRENCY) if JOB_SECONDS else nullcontext()

    @app.entrypoint("work")
    async def handle(job):
        async with slots:
            await async_work(*json.loads(job.payload))

    await app.run(batch_size=500)


if __name__ == "__main__":
    uvloop.run(run_worker())

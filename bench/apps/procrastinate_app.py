from contextlib import asynccontextmanager

import uvloop
from procrastinate import App, PsycopgConnector
from psycopg_pool import AsyncConnectionPool

from bench.apps import CONCURRENCY, URL, async_work

app = App(connector=PsycopgConnector())
task = app.task(name="work")(async_work)


@asynccontextmanager
async def open_app():
    # Autocommit and no connection checks save three round trips compared with the default pool.
    pool = AsyncConnectionPool(
        URL, min_size=1, max_size=10, configure=lambda connection: connection.set_autocommit(True), open=False
    )
    async with pool, app.open_async(pool):
        yield


@asynccontextmanager
async def connect():
    async with open_app():
        await app.schema_manager.apply_schema_async()
        yield


async def aenqueue(index, text):
    await task.defer_async(index=index, text=text)


async def enqueue_many(calls):
    await task.batch_defer_async(*({"index": index, "text": text} for index, text in calls))


async def run_worker():
    async with open_app():
        await app.run_worker_async(concurrency=CONCURRENCY, delete_jobs="successful")


if __name__ == "__main__":
    uvloop.run(run_worker())

"""An atomic step whose connection is lost before its checkpoint. Contract: K7."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import asyncpg
import pytest
from sqlalchemy import NullPool, create_engine, make_url, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

import rota
from support.postgres import Server
from support.wait import until

pytestmark = pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
DRIVERS = ["psycopg", "psycopg2", "asyncpg", "plain asyncpg", "asyncpg pool"]
PID = "SELECT pg_backend_pid()"


def define_task(app: rota.App, url: str, driver: str, query: str, then: Callable[[int], None]) -> Any:
    """Return a task with one attempt. Its step runs a query that gives its server process, and passes that on."""

    @asynccontextmanager
    async def begin_asyncpg() -> AsyncIterator[Any]:
        async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as pooled:
            connection = pooled if driver == "asyncpg pool" else await asyncpg.connect(url)
            try:
                async with connection.transaction():
                    yield connection
            finally:
                if connection is not pooled:
                    await connection.close()

    async def abook(tx: Any) -> None:
        await asyncio.to_thread(then, await (tx.scalar(text(query)) if driver == "asyncpg" else tx.fetchval(query)))

    async def aflow() -> None:
        await rota.current_job().astep("book", rota.atomic(begin)(abook))

    def flow() -> None:
        rota.current_job().step("book", rota.atomic(begin)(lambda session: then(session.scalar(text(query)))))

    address, begin = make_url(url).set(drivername=f"postgresql+{driver}"), begin_asyncpg
    if driver == "asyncpg":
        begin = async_sessionmaker(create_async_engine(address, poolclass=NullPool)).begin
    elif "asyncpg" not in driver:
        begin = sessionmaker(create_engine(address, poolclass=NullPool)).begin
    return app.task(max_attempts=1, keep_done=3600)(aflow if "asyncpg" in driver else flow)


def run(app: rota.App, jobs: Any, times: int = 6) -> None:
    for _ in range(times):
        app.drain(raises=False)
        jobs.clock.advance(10)


@pytest.mark.parametrize(("losses", "state"), [(2, "done"), (3, "dead")])
@pytest.mark.parametrize("driver", DRIVERS)
def test_only_the_third_loss_costs_an_attempt(
    app: rota.App, jobs: Any, url: str, postgres_server: Server, driver: str, losses: int, state: str
) -> None:
    calls = []

    def disconnect(pid: int) -> None:
        calls.append(pid)
        if len(calls) <= losses:
            postgres_server.execute(f"SELECT pg_terminate_backend({pid}, 60000)")

    result = define_task(app, url, driver, PID, disconnect).enqueue()
    run(app, jobs)

    assert (result.record().state, len(calls)) == (state, 3)
    assert state == "done" or "keeps losing its connection" in result.record().last_error


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_step_that_always_idles_too_long_is_dead_lettered(
    app: rota.App, jobs: Any, url: str, postgres_server: Server, driver: str
) -> None:
    def idle(pid: int) -> None:
        until(lambda: not postgres_server.execute(f"SELECT 1 FROM pg_stat_activity WHERE pid = {pid}"))

    query = f"{PID}, set_config('idle_in_transaction_session_timeout', '50ms', true)"
    result = define_task(app, url, driver, query, idle).enqueue()
    run(app, jobs)

    assert result.record().state == "dead"
    assert "TransactionAborted" in result.record().last_error


def test_a_loss_that_cannot_be_recorded_is_free(app: rota.App, jobs: Any, url: str, postgres_server: Server) -> None:
    calls, database = [], make_url(url).database

    def disconnect(pid: int) -> None:
        calls.append(pid)
        if len(calls) <= 4:
            postgres_server.execute(f"SELECT pg_terminate_backend({pid}, 60000)")

    postgres_server.execute("ALTER TABLE rota.checkpoints ADD CONSTRAINT down CHECK (name NOT LIKE 'lost:%')", database)
    try:
        result = define_task(app, url, "psycopg", PID, disconnect).enqueue()
        run(app, jobs)
    finally:
        postgres_server.execute("ALTER TABLE rota.checkpoints DROP CONSTRAINT down", database)

    assert (result.record().state, len(calls)) == ("done", 5)

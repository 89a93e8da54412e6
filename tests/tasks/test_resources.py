"""Resources, middleware and the current job."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import sqlalchemy
from sqlalchemy.orm import Session
from starlette.background import BackgroundTask

import rota
from support.wait import WAIT_TIMEOUT, until
from tasks import processes, sessions


@pytest.fixture
def run(app: rota.App) -> Callable[[str], None]:
    """Run all jobs with drain(), adrain() or a real worker."""

    def run(how: str) -> None:
        if how == "drain":
            app.drain(raises=False)
        elif how == "adrain":
            asyncio.run(app.adrain(raises=False))
        else:
            thread = threading.Thread(target=app.run, daemon=True)
            thread.start()
            queues = [app.store.queue(name) for name in app.store.queues()]
            until(lambda: not any(stats.pending or stats.processing for stats in (queue.stats() for queue in queues)))
            app.stop()
            thread.join(WAIT_TIMEOUT)
            assert not thread.is_alive()

    return run


@pytest.mark.parametrize("how", ["drain", "adrain", "run"])
def test_resources_open_once_and_middleware_wraps_each_job(app: rota.App, run: Callable[[str], None], how: str) -> None:
    """All combinations of sync and async. An async one is opened on the event loop, for sync tasks, too."""
    log: list[str] = []

    @app.resource
    def settings() -> Iterator[str]:
        log.append("open settings")
        yield "settings"
        log.append("close settings")

    @app.resource
    async def pool() -> AsyncIterator[str]:
        log.append("open pool")
        yield f"pool with {settings()}"
        log.append("close pool")

    @app.around
    def context() -> Iterator[str]:
        log.append("enter")
        yield f"context of {rota.current_job().name}"
        log.append("leave")

    @app.around
    async def session() -> AsyncIterator[str]:
        await asyncio.sleep(0)
        yield f"session of {rota.current_job().id}, {context()}"

    @app.task
    def sync() -> list[str]:
        return [pool(), session()]

    @app.task
    async def asynchronous() -> list[str]:
        await asyncio.sleep(0)
        return [pool(), session()]

    with app.testing():
        results = [sync.enqueue(), asynchronous.enqueue()]
        run(how)
        for result, name in zip(results, ("sync", "asynchronous"), strict=True):
            assert result.get(wait=0) == ["pool with settings", f"session of {result.id}, context of {name}"]
    assert [log[0], log[1], log[-2], log[-1]] == ["open settings", "open pool", "close pool", "close settings"]
    assert sorted(log[2:-2]) == ["enter", "enter", "leave", "leave"]
    with pytest.raises(
        RuntimeError, match=r"pool is open only in a worker: in a test, use `with pool.override\(...\):`"
    ):
        pool()


def test_a_resource_can_be_overridden(app: rota.App) -> None:
    @app.resource
    def pool() -> Iterator[str]:
        raise AssertionError("this must not be opened")
        yield ""

    @app.task
    def use() -> str:
        return pool()

    with app.testing(), pool.override("fake"):
        assert use() == "fake"
        result = use.enqueue()
        app.drain()
        assert result.get(wait=0) == "fake"


def test_middleware_has_no_value_in_a_microbatch_call(app: rota.App) -> None:
    @app.around
    def session() -> Iterator[str]:
        yield "real"

    @app.microbatch(size=1, max_attempts=2, backoff=0, queue="rows")
    def insert(rows: list[int]) -> list[str]:
        return [session() for _ in rows]

    with app.testing():
        result = insert.enqueue(1)
        app.run(burst=True)
        message = "session has a value only inside a task that it wraps: in a test, use `with session.override(...):`"
        assert message in result.record().last_error

        with session.override("fake"):
            result = insert.enqueue(2)
            app.run(burst=True)
        assert result.get(wait=0) == "fake"


def test_a_resource_cannot_suppress_an_error(app: rota.App) -> None:
    @app.resource
    def pool() -> Iterator[None]:
        with suppress(ValueError):
            yield

    @app.task
    def work() -> None:
        raise ValueError("no")

    with app.testing():
        work.enqueue()
        with pytest.raises(ValueError, match="no"):
            app.drain()


@pytest.mark.parametrize("is_async", [False, True])
def test_a_generator_that_does_not_yield_is_named(app: rota.App, is_async: bool) -> None:
    def session() -> Iterator[None]:
        if rota.current_job().name != "work":
            yield

    async def async_session() -> AsyncIterator[None]:
        if rota.current_job().name != "work":
            yield

    @app.task
    def work() -> None: ...

    app.around(async_session) if is_async else app.around(session)
    with app.testing():
        work.enqueue()
        with pytest.raises(RuntimeError, match="session returned without yielding"):
            app.drain()


@pytest.mark.parametrize("how", ["drain", "run"])
def test_async_middleware_survives_stop_iteration_in_a_sync_task(
    app: rota.App, run: Callable[[str], None], how: str
) -> None:
    """A future refuses `StopIteration`, which a `next` without a default raises."""
    seen: list[str] = []

    @app.around
    async def session() -> AsyncIterator[None]:
        try:
            yield
        finally:
            seen.append("closed")
            # The next job begins when this one has ended.
            await asyncio.sleep(0)

    @app.task(max_attempts=1)
    def first(numbers: list[int]) -> int:
        seen.append("began")
        return next(iter(numbers))

    app.queue("default", concurrency=1)
    with app.testing():
        results = [first.enqueue([]), first.enqueue([5])]
        run(how)
        assert seen == ["began", "closed"] * 2
        with pytest.raises(rota.JobDead, match="StopIteration"):
            results[0].get(wait=0)
        assert results[1].get(wait=0) == 5


@pytest.mark.parametrize("how", ["drain", "run"])
def test_middleware_sees_an_error_but_cannot_suppress_it(app: rota.App, run: Callable[[str], None], how: str) -> None:
    seen: list[str] = []

    @app.around
    def report() -> Iterator[None]:
        try:
            yield
        except ValueError as error:
            seen.append(str(error))

    @app.task(max_attempts=1)
    def sync() -> None:
        raise ValueError("sync")

    @app.task(max_attempts=1)
    async def asynchronous() -> None:
        raise ValueError("async")

    with app.testing() as jobs:
        sync.enqueue()
        asynchronous.enqueue()
        run(how)
        assert len(jobs.records("dead")) == 2
    assert sorted(seen) == ["async", "sync"]


@pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)
@pytest.mark.parametrize("how", ["drain", "run"])
def test_effect_result_and_ack_in_one_commit(app: rota.App, run: Callable[[str], None], url: str, how: str) -> None:
    """With a SQLAlchemy session, for sync and async tasks."""
    database = url.partition("?")[0].replace("postgresql:", "postgresql+psycopg:")
    engine = sqlalchemy.create_engine(database)
    with engine.begin() as connection:
        connection.execute(sqlalchemy.text("DROP TABLE IF EXISTS effects"))
        connection.execute(sqlalchemy.text("CREATE TABLE effects (number integer)"))

    @app.around
    def session() -> Iterator[Session]:
        with Session(engine) as opened:
            yield opened
            assert rota.current_job().ack(tx=opened)
            opened.commit()

    def insert(number: int) -> int:
        session().execute(sqlalchemy.text("INSERT INTO effects VALUES (:number)"), {"number": number})
        if number < 0:
            raise ValueError(number)
        return 2 * number

    @app.task(max_attempts=1)
    def sync(number: int) -> int:
        return insert(number)

    @app.task(max_attempts=1)
    async def asynchronous(number: int) -> int:
        return insert(number)

    with app.testing(url) as jobs:
        results = [task.enqueue(number) for task in (sync, asynchronous) for number in (1, -1)]
        run(how)
        assert [result.get(wait=0) for result in results[::2]] == [2, 2]
        assert len(jobs.records("dead")) == 2
    with engine.connect() as connection:
        assert connection.execute(sqlalchemy.text("SELECT number FROM effects")).all() == [(1,), (1,)]
    engine.dispose()


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_child_processes_open_their_own_resources(url: str, sqlite_file: Path) -> None:
    """They import all modules with resources, and use the app's store."""
    app = sessions.app.bind(url)
    thread = threading.Thread(target=app.run, daemon=True)
    thread.start()
    pid, pool, session = (result := processes.describe.enqueue("x")).get(wait=WAIT_TIMEOUT)
    assert (pool, session) == (f"pool of {pid}", f"session of job {result.id}")
    # A task's forked child must not report a result in its place.
    assert [forked.get(wait=WAIT_TIMEOUT) for forked in [processes.fork.enqueue() for _ in range(3)]] == [1, 1, 1]
    assert processes.start_and_terminate.enqueue().get(wait=WAIT_TIMEOUT) == [-signal.SIGTERM] * 2
    dead = processes.refuse.using(group="x").enqueue()
    until(lambda: (record := dead.record()) and record.state == "dead")
    until(lambda: app.store.queue("later").stats().pending == 0)
    app.stop()
    thread.join(WAIT_TIMEOUT)
    app.close()
    app.bind("memory://")


def test_a_direct_call_gets_a_placeholder_job(app: rota.App) -> None:
    @app.task
    def work() -> int:
        job = rota.current_job()
        job.progress(0.5, "half")
        assert job.ack()
        return job.id

    assert work() == 0
    with pytest.raises(ValueError, match="from 0 to 1, got 50"):
        rota.current_job().progress(50)


def test_a_framework_calls_an_async_task_as_an_async_function(app: rota.App) -> None:
    called = []

    @app.task
    async def send(order: int) -> None:
        called.append(order)

    asyncio.run(BackgroundTask(send, 42)())
    assert called == [42]

"""The recipes in the guide to SQLAlchemy."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import NullPool, create_engine, make_url
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

import rota
from support.workers import logged

from .helpers import HOUR, Load, load_models, read_block, read_inline_code, read_statuses, run_to_the_end


@pytest.fixture(params=["sqlite", "postgresql"])
def shop(request: pytest.FixtureRequest, load: Load) -> Iterator[Any]:
    """The SQLAlchemy guide's application, with its session per job."""
    url, driver = "sqlite:///test.db", "sqlite"
    if request.param == "postgresql":
        url, driver = request.getfixturevalue("empty_postgres_url"), "postgresql+psycopg"
    shop, engine = load_models(load), create_engine(make_url(url).set(drivername=driver))
    shop.Base.metadata.create_all(engine)
    load("integrations/sqlalchemy.md", "@app.around", until=r"^@app\.task", engine=engine)
    with shop.app.testing(url) as shop.jobs:
        yield shop
    engine.dispose()


def test_a_retried_task_writes_once(shop: Any) -> None:
    successes = []
    shop.app.on_success(lambda *args: successes.append(args))

    @shop.app.task(backoff=0)
    def place_orders() -> str:
        shop.db().add(shop.Order(status="flushed"))
        shop.send_receipt.using(tx=shop.db()).enqueue(1)
        shop.db().flush()
        if rota.current_job().attempts == 1:
            raise ConnectionError("the warehouse is restarting")
        shop.db().add(shop.Order(status="not flushed"))
        return "placed"

    result = place_orders.enqueue()
    shop.app.drain(raises=False)

    assert read_statuses(shop.engine) == ["flushed", "not flushed"]
    assert result.get(wait=0) == "placed"
    assert len(successes) == 2  # The task, and one receipt.


@pytest.mark.parametrize("is_caught", [False, True])
@pytest.mark.parametrize("is_in_step", [False, True])
def test_a_task_that_commits_its_session_fails_without_writing(shop: Any, is_in_step: bool, is_caught: bool) -> None:
    def add_order() -> None:
        shop.db().add(shop.Order())
        shop.db().flush()
        shop.db().commit()

    @shop.app.task(keep_done=10**9)
    def place_order() -> None:
        with suppress(Exception) if is_caught else nullcontext():
            rota.current_job().step("add", add_order) if is_in_step else add_order()

    result = place_order.enqueue()
    run_to_the_end(shop.app, shop.jobs)

    # A workflow may handle the failure of a step in any way.
    state = "done" if is_in_step and is_caught else "dead"
    assert (read_statuses(shop.engine), result.record().state) == ([], state)
    assert is_caught or "use flush()" in result.record().last_error


def test_a_task_that_leaves_the_ack_to_the_middleware_keeps_its_batch_and_its_writes(shop: Any) -> None:
    @shop.app.task(backoff=0)
    def import_orders() -> None:
        shop.app.start_batch([shop.send_receipt.item(1)], then=shop.send_receipt.item(2), tx=shop.db())
        shop.db().add(shop.Order(status="imported"))
        if rota.current_job().attempts == 1:
            raise ConnectionError("the warehouse is restarting")

    import_orders.enqueue()

    assert shop.app.drain(raises=False) == 4  # Two attempts, the member and the callback.
    assert (read_statuses(shop.engine), shop.jobs.records()) == (["imported"], [])


@pytest.mark.parametrize("writes_again", [False, True])
def test_a_task_that_rolls_its_session_back_fails_without_writing(shop: Any, writes_again: bool) -> None:
    @shop.app.task(backoff=0)
    def place_orders() -> None:
        shop.db().add(shop.Order())
        shop.db().flush()
        shop.db().rollback()
        if writes_again:
            shop.db().add(shop.Order())
            shop.db().flush()

    result = place_orders.enqueue()
    shop.app.drain(raises=False)

    assert (read_statuses(shop.engine), result.record().state) == ([], "dead")


def test_the_next_job_is_hidden_until_the_session_is_committed(shop: Any) -> None:
    # Only the guide's task, since the fixture has registered its middleware.
    source = read_block("integrations/sqlalchemy.md", "def ship(")
    exec(source[source.index("@app.task") : source.index("ship.enqueue")], vars(shop))
    ready_before_the_commit = []

    @shop.app.task(max_attempts=1)
    def place_and_ship() -> None:
        shop.db().add(shop.Order(id=1))
        shop.db().flush()
        shop.ship(1)
        ready_before_the_commit.extend(shop.jobs.enqueued())

    place_and_ship.enqueue()
    shop.app.drain_one()

    assert ready_before_the_commit == []
    assert shop.jobs.enqueued() == [shop.send_receipt.item(1)]
    assert read_statuses(shop.engine) == ["shipped"]


@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_step_keeps_its_write_through_a_retry_and_a_wait(shop: Any, is_atomic: bool) -> None:
    (decorator,) = read_inline_code("integrations/sqlalchemy.md", r"@rota\.atomic[^`]+")
    atomic = eval(decorator.removeprefix("@"), {"rota": rota, "sessionmaker": sessionmaker, "engine": shop.engine})
    outages = [ConnectionError("the warehouse is restarting")]

    def add_order(session: Any) -> None:
        session.add(shop.Order(status="placed"))

    def add_in_own_session() -> None:
        with sessionmaker(shop.engine).begin() as session:
            add_order(session)

    @shop.app.task
    def place_order() -> None:
        rota.current_job().step("add", atomic(add_order) if is_atomic else add_in_own_session)
        if outages:
            raise outages.pop()
        rota.current_job().sleep("cooling off", HOUR)

    place_order.enqueue()
    run_to_the_end(shop.app, shop.jobs)

    assert (read_statuses(shop.engine), shop.jobs.records()) == (["placed"], [])


@pytest.mark.parametrize(
    ("until", "statuses"),
    [(r"\Z", ["paid"]), (r"^@app\.around", ["declined", "paid"])],
    ids=["recipe", "without its middleware"],
)
def test_a_scoped_session_drops_the_rows_of_a_job_that_fails_before_its_commit(
    load: Load, until: str, statuses: list[str]
) -> None:
    shop, app = load_models(load), rota.App("memory://")
    shop.Base.metadata.create_all(shop.engine)
    load("integrations/sqlalchemy.md", "scoped_session(", until=until, app=app, Iterator=Iterator)

    @app.task(max_attempts=1)
    def place_order(status: str) -> None:
        shop.db_session.add(shop.Order(status=status))
        shop.db_session.flush()
        if status == "declined":
            raise ConnectionError("the bank is down")
        shop.db_session.commit()

    app.enqueue_many([place_order.item("declined"), place_order.item("paid")])
    app.drain(raises=False)  # Unlike a worker, a drain is sure to run both jobs in the same thread.
    app.close()

    assert read_statuses(shop.engine) == statuses
    shop.engine.dispose()


def read_hook_errors(caplog: pytest.LogCaptureFixture) -> list[type[BaseException]]:
    return [record.exc_info[0] for record in logged(caplog, "hook_failed")]


@pytest.mark.parametrize("outcome", ["on_success", "on_retry", "on_dead"])
def test_a_hook_needs_its_own_session(shop: Any, outcome: str, caplog: pytest.LogCaptureFixture) -> None:
    @shop.app.task(max_attempts=1 if outcome == "on_dead" else 2, backoff=HOUR)
    def charge() -> None:
        if outcome != "on_success":
            raise ConnectionError("the bank is down")

    @getattr(charge, outcome)
    def use_the_jobs_session(*args: object) -> None:
        shop.db().add(shop.Order(status="lost"))

    @getattr(charge, outcome)
    def use_own_session(*args: object) -> None:
        with sessionmaker(shop.engine).begin() as session:
            session.add(shop.Order(status="stored"))

    charge.enqueue()
    shop.app.run(burst=True)

    assert (read_statuses(shop.engine), read_hook_errors(caplog)) == (["stored"], [InvalidRequestError])


def test_an_async_hook_needs_its_own_session(shop: Any, caplog: pytest.LogCaptureFixture) -> None:
    (open_session,) = read_inline_code("integrations/sqlalchemy.md", r"AsyncSession\(engine[^`]+")
    driver = "sqlite+aiosqlite" if shop.engine.name == "sqlite" else "postgresql+psycopg"
    engine = create_async_engine(shop.engine.url.set(drivername=driver), poolclass=NullPool)
    names = {"AsyncSession": AsyncSession, "JobSession": shop.JobSession, "engine": engine}
    app = rota.App(shop.jobs.store)

    @app.around
    async def db() -> AsyncIterator[AsyncSession]:
        async with eval(open_session, names) as session, session.begin():
            yield session
            await rota.current_job().aack(tx=session)

    @app.task(max_attempts=1)
    async def charge() -> None:
        raise ConnectionError("the bank is down")

    @charge.on_dead
    async def use_the_jobs_session(*args: object) -> None:
        db().add(shop.Order(status="lost"))

    @charge.on_dead
    async def use_own_session(*args: object) -> None:
        async with async_sessionmaker(engine).begin() as session:
            session.add(shop.Order(status="stored"))

    charge.enqueue()
    app.run(burst=True)

    assert (read_statuses(shop.engine), read_hook_errors(caplog)) == (["stored"], [InvalidRequestError])


@pytest.mark.parametrize("shop", ["sqlite"], indirect=True)
def test_a_job_takes_no_write_lock_until_it_uses_its_session(shop: Any, load: Load) -> None:
    load("integrations/sqlalchemy.md", "BEGIN IMMEDIATE", until=r"^with Session")

    @shop.app.task(max_attempts=1)
    def place_order() -> None:
        rota.current_job().step("quote", int)
        shop.send_receipt.enqueue(1)
        shop.db().add(shop.Order(status="placed"))
        with shop.db().begin_nested() as savepoint:
            shop.db().add(shop.Order(status="undone"))
            shop.db().flush()
            savepoint.rollback()

    place_order.enqueue()

    assert shop.app.drain() == 2
    assert read_statuses(shop.engine) == ["placed"]


def test_the_session_fixture_shows_committed_jobs(load: Load, tmp_path: Path) -> None:
    shop = load_models(load)
    load("integrations/sqlalchemy.md", "@pytest.fixture")

    with contextmanager(shop.session.__wrapped__)(tmp_path) as session:
        session.add(shop.Order())
        session.flush()  # Takes the write lock, so Rota's tables must exist by now.
        shop.send_receipt.using(tx=session).enqueue(1)
        session.commit()

        assert shop.app.drain() == 1

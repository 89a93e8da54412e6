"""A step's writes are committed or refused, whichever kind of session they go through. Its reads are always fine."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, composite, mapped_column, scoped_session, sessionmaker

import rota
import rota.contrib.flask

from .shop import Order, Shop, begin_immediately

SHIP = sa.update(Order).values(status="shipped")
LOCK = sa.select(Order.id).with_for_update()
COUNT = sa.text("SELECT count(*) FROM orders")
DUPLICATE = sa.insert(Order).values(id=1, status="again")


@pytest.fixture(autouse=True)
def separate_store(shop: Shop) -> Iterator[None]:
    shop.add("new")
    with shop.app.testing() as shop.jobs:
        yield


def add_middleware(shop: Shop, kind: str) -> Callable[[], Any]:
    """Register a middleware that commits after the task, and return what gives the task its session or connection."""
    if kind == "flask":
        return add_flask(shop).session

    @shop.app.around
    def db() -> Iterator[Any]:
        with ExitStack() as stack:
            if kind == "connection":
                value: Any = stack.enter_context(shop.engine.begin())
            elif kind == "session":
                value = stack.enter_context(Session(shop.engine))
                value.execute(COUNT)  # The transaction begins before Rota sees it.
            else:
                value = scoped_session(sessionmaker(shop.engine) if kind == "scoped" else lambda: Session(shop.engine))
                stack.callback(value.remove)
            yield value
            value.commit()

    return db


def add_flask(shop: Shop) -> Any:
    web = Flask(__name__)
    web.config["SQLALCHEMY_DATABASE_URI"] = shop.engine.url
    web.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"connect_args": shop.connect_args, "poolclass": sa.NullPool}
    rota.contrib.flask.install(shop.app, web)
    return SQLAlchemy(web)


def run_step(shop: Shop, step: Callable[[], object], before: Callable[[], object] = int) -> tuple[str, list[str]]:
    def call() -> None:
        step()

    def flow() -> None:
        before()
        rota.current_job().step("step", call)
        rota.current_job().sleep("cool off", 60)

    return shop.run(flow)


class Uncounted(sqlite3.Connection):
    """Like libSQL's driver, this does not count its changes."""

    @property
    def total_changes(self) -> int:
        raise AttributeError


@pytest.fixture(params=["usual", "other"])
def driver(shop: Shop, request: pytest.FixtureRequest) -> Iterator[None]:
    usual = shop.engine
    if request.param == "other" and shop.is_sqlite:
        shop.connect_args = {"factory": Uncounted}
        shop.engine = sa.create_engine(shop.url, connect_args=shop.connect_args)
    elif request.param == "other":
        shop.engine = sa.create_engine(shop.url.set(drivername="postgresql+psycopg2"))
    yield
    shop.engine.dispose()
    shop.engine = usual


KINDS = ["flask", "session", "connection", "scoped", "scoped with a function"]


@pytest.mark.usefixtures("driver")
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "sql", [SHIP, sa.text("UPDATE orders SET status = 'shipped' RETURNING id")], ids=["core", "raw"]
)
def test_a_statement_after_the_tasks_lock_is_committed_or_refused(shop: Shop, kind: str, sql: Any) -> None:
    db = add_middleware(shop, kind)

    outcome = run_step(shop, lambda: db().execute(sql).close(), before=lambda: db().execute(LOCK).all())

    assert outcome == (("done", ["shipped"]) if kind == "flask" else ("dead", ["new"]))
    assert kind == "flask" or "step 'step' has uncommitted writes in db()" in shop.error


@pytest.mark.usefixtures("driver")
@pytest.mark.parametrize("kind", KINDS)
def test_a_step_may_read_and_lock(shop: Shop, kind: str) -> None:
    db = add_middleware(shop, kind)

    assert run_step(shop, lambda: [db().scalar(COUNT), db().scalar(LOCK)]) == ("done", ["new"])


@pytest.mark.parametrize("kind", ["flask", "scoped", "scoped with a function"])
def test_a_step_cannot_hide_its_writes_in_a_new_scoped_session(shop: Shop, kind: str) -> None:
    db = add_middleware(shop, kind)

    def step() -> None:
        sessions = db if kind == "flask" else db()
        sessions.remove()  # type: ignore[attr-defined]
        sessions().execute(SHIP)

    assert run_step(shop, step) == (("done", ["shipped"]) if kind == "flask" else ("dead", ["new"]))
    assert kind == "flask" or "has uncommitted writes in" in shop.error


def test_a_change_of_the_schema_is_a_write(shop: Shop) -> None:
    db = add_middleware(shop, "connection")
    if shop.is_sqlite:
        begin_immediately(shop.engine)

    outcome = run_step(shop, lambda: db().exec_driver_sql("CREATE TABLE labels (id int)"), lambda: db().scalar(LOCK))

    assert outcome == ("dead", ["new"])
    assert "has uncommitted writes in" in shop.error


@pytest.mark.parametrize("kind", ["session", "connection", "scoped"])
def test_a_parallel_steps_statement_is_refused(shop: Shop, kind: str) -> None:
    db = add_middleware(shop, kind)

    def flow() -> None:
        saved = db()

        def ship() -> None:
            saved.execute(SHIP)
            if kind == "scoped":
                left_open.append(saved())

        rota.current_job().parallel({"ship": ship})

    left_open: list[Session] = []
    outcome = shop.run(flow)
    for session in left_open:
        session.close()

    assert outcome == ("dead", ["new"])
    assert "has uncommitted writes in" in shop.error


@pytest.mark.parametrize("kind", ["session", "connection", "scoped"])
@pytest.mark.parametrize("action", ["reads", "writes", "commits"])
def test_async_steps_are_checked_too(shop: Shop, kind: str, action: str) -> None:
    engine = shop.async_engine()
    sessions = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)

    @shop.app.around
    async def db() -> AsyncIterator[Any]:
        async with engine.connect() if kind == "connection" else AsyncSession(engine) as value:
            try:
                yield sessions if kind == "scoped" else value
            finally:
                await sessions.remove()

    async def step() -> None:
        await db().execute(COUNT if action == "reads" else SHIP)
        if action == "commits":
            await db().commit()

    async def flow() -> None:
        await db().execute(LOCK)
        await rota.current_job().astep("step", step)
        await rota.current_job().aparallel({"no database": lambda: asyncio.sleep(0)})
        await rota.current_job().asleep("cool off", 60)

    expected = {"reads": ("done", ["new"]), "writes": ("dead", ["new"]), "commits": ("done", ["shipped"])}
    assert shop.run(flow) == expected[action]
    assert action != "writes" or "has uncommitted writes in" in shop.error
    assert not sessions.registry.registry


@pytest.mark.parametrize("kind", ["flask", "session"])
@pytest.mark.parametrize("step_writes", [False, True])
def test_flushing_the_tasks_changes_is_not_the_steps_write(shop: Shop, kind: str, step_writes: bool) -> None:
    db = add_middleware(shop, kind)

    def step() -> None:
        db().get_one(Order, 1, populate_existing=True)
        if step_writes:
            db().execute(SHIP)

    def flow() -> None:
        db().add(Order(status="task"))
        rota.current_job().step("step", step)
        rota.current_job().sleep("cool off", 60)
        db().commit()

    assert shop.run(flow) == (("dead", ["new"]) if step_writes else ("done", ["new", "task"]))
    assert ("uncommitted writes" in shop.error) == step_writes


def test_a_flask_step_may_commit_its_tasks_writes_itself(shop: Shop) -> None:
    db = add_flask(shop)

    def step() -> None:
        db.session.execute(SHIP)
        db.session.commit()

    def pack() -> None:
        db.session.get_one(Order, 1).status = "packing"

    assert run_step(shop, step, before=pack) == ("done", ["shipped"])


def test_a_middleware_may_yield_flasks_session(shop: Shop) -> None:
    flask_db = add_flask(shop)

    @shop.app.around
    def db() -> Iterator[Any]:
        yield flask_db.session

    assert run_step(shop, lambda: db().execute(SHIP)) == ("done", ["shipped"])


@pytest.mark.parametrize("error", ["flush", "statement"])
def test_a_flask_step_that_ignores_an_error_does_not_lose_its_writes(shop: Shop, error: str) -> None:
    db = add_flask(shop)

    def step() -> None:
        db.session.execute(sa.insert(Order).values(status="kept"))
        with suppress(sa.exc.IntegrityError):
            db.session.execute(DUPLICATE) if error == "statement" else db.session.add(Order(id=1, status="again"))
            db.session.flush()

    if shop.is_sqlite and error == "statement":  # Only the statement is undone.
        assert run_step(shop, step) == ("done", ["kept", "new"])
    else:
        assert run_step(shop, step) == ("dead", ["new"])
        assert "put its statement inside begin_nested()" in shop.error


@dataclass
class Money:
    cents: int
    currency: str


def test_a_composite_in_the_tasks_row_is_not_the_steps_write(shop: Shop) -> None:
    class Base(DeclarativeBase):
        pass

    class Invoice(Base):
        __tablename__ = "invoices"
        id: Mapped[int] = mapped_column(primary_key=True)
        total: Mapped[Money] = composite(mapped_column("cents"), mapped_column("currency"))

    db = add_middleware(shop, "session")

    def flow() -> None:
        db().add(Invoice(total=Money(500, "EUR")))
        rota.current_job().step("no database", int)
        db().expunge_all()

    assert shop.run(flow) == ("done", ["new"])


@pytest.mark.long
@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
@pytest.mark.parametrize("is_async", [False, True])
def test_a_write_through_a_select_is_refused(shop: Shop, is_async: bool) -> None:
    ship = sa.select(SHIP.returning(Order.id).cte())
    if not is_async:
        db = add_middleware(shop, "session")
        assert run_step(shop, lambda: db().scalar(ship), before=lambda: db().scalar(LOCK)) == ("dead", ["new"])
        assert "has uncommitted writes in" in shop.error
        return

    @shop.app.around
    async def async_db() -> AsyncIterator[AsyncSession]:
        async with AsyncSession(create_async_engine(shop.url, poolclass=sa.NullPool)) as session:
            yield session

    async def flow() -> None:
        await rota.current_job().astep("ship", async_db().scalar, ship)

    assert shop.run(flow) == ("dead", ["new"])
    assert "has uncommitted writes" in shop.error

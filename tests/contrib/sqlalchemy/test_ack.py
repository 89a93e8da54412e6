"""Which session carries a job's ack, and what commits before it."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

import rota
import rota.contrib.flask
from rota.contrib.sqlalchemy import install

from .shop import Base, Order, Shop

on_postgresql = pytest.mark.parametrize("engine", [pytest.param("postgresql", marks=pytest.mark.long)], indirect=True)


class LedgerBase(DeclarativeBase):
    pass


class Entry(LedgerBase):
    __tablename__ = "entries"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def ledger(tmp_path: Path) -> sa.Engine:
    engine = sa.create_engine(f"sqlite:///{tmp_path}/ledger.db", poolclass=sa.NullPool)
    LedgerBase.metadata.create_all(engine)
    return engine


def count_entries(ledger: sa.Engine) -> int:
    with ledger.connect() as connection:
        return len(connection.execute(sa.select(Entry)).all())


def fail_first_commit(shop: Shop, engine: Any) -> None:
    commit = engine.dialect.do_commit

    def do_commit(connection: Any) -> None:
        try:
            shop.fail_once()
        except ConnectionError:
            connection.rollback()
            raise
        commit(connection)

    engine.dialect.do_commit = do_commit


@pytest.mark.parametrize("order", ["ledger first", "shop first"])
@pytest.mark.parametrize("async_one", ["neither", "shop", "ledger", "both"])
@pytest.mark.parametrize("acks", [False, True], ids=["worker acks", "task acks"])
def test_the_ack_follows_the_other_databases_commit(
    shop: Shop, ledger: sa.Engine, order: str, async_one: str, acks: bool
) -> None:
    engines: dict[str, Any] = {"ledger": ledger, "shop": shop.engine}
    if async_one in ("shop", "both"):
        engines["shop"] = shop.async_engine()
    if async_one in ("ledger", "both"):
        engines["ledger"] = create_async_engine(ledger.url.set(drivername="sqlite+aiosqlite"), poolclass=sa.NullPool)
    db = {name: install(shop.app, engines[name]) for name in sorted(engines, reverse=order == "shop first")}
    fail_first_commit(shop, engines["ledger"])

    async def book() -> None:
        db["shop"]().add(Order(status="booked"))
        db["ledger"]().add(Entry())
        if acks:
            await rota.current_job().aack()

    state, statuses = shop.run(book)

    # A sync session can neither commit an async one first, nor carry an async call's ack.
    is_alone = async_one in ("neither", "ledger") if acks else (order, async_one) == ("ledger first", "ledger")
    assert (state, count_entries(ledger)) == ("done", 1)
    assert statuses in (["booked"], ["booked"] * (1 + is_alone))


@pytest.mark.parametrize("kind", ["session", "scoped", "connection", "before the yield"])
def test_the_ack_waits_for_an_outer_middlewares_commit(shop: Shop, ledger: sa.Engine, kind: str) -> None:
    @shop.app.around
    def own() -> Iterator[Any]:
        if kind in ("connection", "before the yield"):
            with ledger.begin() as connection:
                if kind == "before the yield":
                    connection.execute(sa.insert(Entry))
                yield connection
        else:
            sessions = scoped_session(sessionmaker(ledger))
            with sessions() as session:
                yield sessions if kind == "scoped" else session
                session.commit()

    db = install(shop.app, shop.engine)
    fail_first_commit(shop, ledger)

    def book() -> None:
        db().add(Order(status="booked"))
        if kind != "before the yield":
            own().execute(sa.insert(Entry))

    assert (shop.run(book), count_entries(ledger)) == (("done", ["booked", "booked"]), 1)


@pytest.mark.parametrize("kind", ["session", "connection", "installed"])
def test_an_ack_in_the_tasks_transaction_follows_the_other_databases_commit(
    shop: Shop, ledger: sa.Engine, kind: str
) -> None:
    entries, db = install(shop.app, ledger), install(shop.app, shop.engine)
    opens: Any = {"session": sessionmaker(shop.engine).begin, "connection": shop.engine.begin}
    fail_first_commit(shop, ledger)

    def book() -> None:
        entries().add(Entry())
        with nullcontext(db()) if kind == "installed" else opens[kind]() as tx:
            tx.execute(sa.insert(Order).values(status="booked"))
            rota.current_job().ack(tx=tx)

    assert (shop.run(book), count_entries(ledger)) == (("done", ["booked"]), 1)


def test_an_installed_session_with_binds_commits_first(shop: Shop, ledger: sa.Engine) -> None:
    entries, db = install(shop.app, sessionmaker(binds={LedgerBase: ledger})), install(shop.app, shop.engine)
    fail_first_commit(shop, ledger)

    def book() -> None:
        db().add(Order(status="booked"))
        entries().add(Entry())

    assert (shop.run(book), count_entries(ledger)) == (("done", ["booked"]), 1)


def test_a_session_that_has_written_to_two_databases_commits_before_the_ack(shop: Shop, ledger: sa.Engine) -> None:
    db = install(shop.app, sessionmaker(shop.engine, binds={LedgerBase: ledger}))
    statements = record_statements(shop.engine)

    def book() -> None:
        db().add_all([Order(status="booked"), Entry()])

    assert (shop.run(book), count_entries(ledger)) == (("done", ["booked"]), 1)
    assert not [each for each in statements if "rota" in each]


@pytest.mark.parametrize("place", ["step", "task", "own ack"])
def test_two_sessions_in_one_database_do_not_wait_for_each_other(shop: Shop, place: str) -> None:
    first, second = install(shop.app, shop.engine), install(shop.app, shop.engine)

    def write() -> None:
        first().add(Order(status="first"))
        second().add(Order(status="second"))

    def flow() -> None:
        rota.current_job().step("write", write) if place == "step" else write()
        if place == "own ack":
            rota.current_job().ack()

    assert shop.run(flow, max_attempts=1) == ("done", ["first", "second"])


@pytest.mark.parametrize("factory", ["class_", "binds", "autocommit"])
def test_a_task_runs_once_with_any_factory(shop: Shop, factory: str) -> None:
    factories: dict[str, Any] = {
        "class_": sessionmaker(shop.async_engine(), class_=AsyncSession),  # type: ignore[call-overload]
        "binds": sessionmaker(binds={Base: shop.engine}),
        "autocommit": shop.engine.execution_options(isolation_level="AUTOCOMMIT"),
    }
    db = install(shop.app, factories[factory])

    async def add(status: str) -> None:
        db().add(Order(status=status))

    async def flow() -> None:
        await rota.current_job().astep("add", add, "step")
        await add("task")

    assert shop.run(flow, max_attempts=1) == ("done", ["step", "task"])


@on_postgresql
def test_a_read_only_session_leaves_the_ack_to_the_worker(shop: Shop) -> None:
    db = install(shop.app, shop.engine.execution_options(postgresql_readonly=True))

    assert shop.run(lambda: db().scalar(sa.select(Order.id)), name="read", max_attempts=1) == ("done", [])


@on_postgresql
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
@pytest.mark.parametrize("rights", ["none", "enqueue"])
def test_a_role_that_cannot_ack_commits_first(shop: Shop, driver: str, rights: str) -> None:
    role = f"role_{uuid.uuid4().hex}"
    with shop.engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE ROLE {role} LOGIN; GRANT ALL ON orders, orders_id_seq TO {role}")
        if rights == "enqueue":
            connection.exec_driver_sql(f"GRANT USAGE ON SCHEMA rota TO {role}")
            connection.exec_driver_sql(f"GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA rota TO {role}")
            connection.exec_driver_sql(f"GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA rota TO {role}")
    create: Any = create_async_engine if driver == "asyncpg" else sa.create_engine
    url = shop.url.set(drivername=f"postgresql+{driver}", username=role)
    db = install(shop.app, create(url, poolclass=sa.NullPool))

    async def place() -> None:
        db().add(Order(status="placed"))

    try:
        assert shop.run(place, max_attempts=1) == ("done", ["placed"])
    finally:
        with shop.engine.begin() as connection:
            connection.exec_driver_sql(f"DROP OWNED BY {role}; DROP ROLE {role}")


@on_postgresql
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
@pytest.mark.parametrize("first", ["select", "insert", "select from an insert"])
def test_an_ignored_error_does_not_lose_writes(shop: Shop, driver: str, first: str) -> None:
    insert, has_written = sa.insert(Order).values(status="lost"), first != "select"
    statements: dict[str, Any] = {
        "select": sa.select(sa.select(Order).cte()),
        "insert": insert,
        "select from an insert": sa.select(insert.returning(Order.id).cte()),
    }
    create: Any = create_async_engine if driver == "asyncpg" else sa.create_engine
    db = install(shop.app, create(shop.url.set(drivername=f"postgresql+{driver}"), poolclass=sa.NullPool))

    def write(session: Session) -> None:
        session.execute(statements[first])
        with suppress(sa.exc.IntegrityError):
            session.execute(sa.insert(Order).values(id=1, status="again"))

    async def place() -> None:
        await db().run_sync(write) if driver == "asyncpg" else write(db())

    shop.add("new")
    with shop.app.testing() as shop.jobs:
        assert shop.run(place) == ("dead" if has_written else "done", ["new"])
    assert ("TransactionAborted" in shop.error) == has_written


@pytest.mark.parametrize("commits", [False, True])
def test_closing_the_session_is_harmless_unless_it_has_writes(shop: Shop, commits: bool) -> None:
    db = install(shop.app, shop.engine)

    def place() -> None:
        with db() as session:
            session.add(Order(status="step"))
            if commits:
                session.commit()

    def flow() -> None:
        rota.current_job().step("place", place)
        db().add(Order(status="task"))

    assert shop.run(flow) == (("done", ["step", "task"]) if commits else ("dead", []))
    assert commits or "closed with uncommitted writes" in shop.error


def record_statements(engine: sa.Engine) -> list[str]:
    statements: list[str] = []
    sa.event.listen(engine, "before_cursor_execute", lambda *args: statements.append(args[2]))
    return statements


@pytest.mark.parametrize("kind", ["installed", "session", "scoped", "connection", "flask"])
def test_a_job_that_does_not_use_its_session_makes_no_query(shop: Shop, ledger: sa.Engine, kind: str) -> None:
    def own() -> Iterator[Any]:
        with shop.engine.begin() if kind == "connection" else Session(shop.engine) as value:
            yield scoped_session(sessionmaker(shop.engine)) if kind == "scoped" else value

    db: Any
    engine = shop.engine
    if kind == "flask":
        web = Flask(__name__)
        web.config.update(SQLALCHEMY_DATABASE_URI=shop.url, SQLALCHEMY_ENGINE_OPTIONS={"poolclass": sa.NullPool})
        extension = SQLAlchemy(web)
        rota.contrib.flask.install(shop.app, web)
        with web.app_context():
            db, engine = extension.session, extension.engine
    else:
        db = install(shop.app, engine) if kind == "installed" else shop.app.around(own)
    entries = install(shop.app, ledger)
    statements = record_statements(engine)

    @shop.app.task
    def flow() -> None:
        db()
        rota.current_job().step("mail", int)
        rota.current_job().parallel({"text": int})
        entries().add(Entry())

    flow.enqueue()

    assert (shop.app.drain(), statements) == (1, [])


@on_postgresql
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_job_that_has_changed_rows_needs_no_query_to_tell(shop: Shop, driver: str) -> None:
    engine = sa.create_engine(shop.url.set(drivername=f"postgresql+{driver}"), poolclass=sa.NullPool)
    db, statements = install(shop.app, engine), record_statements(engine)

    assert shop.run(lambda: db().add(Order(status="placed")), name="place") == ("done", ["placed"])
    assert not [each for each in statements if "txid_current_if_assigned" in each]

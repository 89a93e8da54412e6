"""Flask-SQLAlchemy's session, under `rota.contrib.flask.install` and under hand-written middleware."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any

import pytest
from flask import Flask, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import text
from sqlalchemy.exc import IntegrityError

import rota
from rota.contrib.flask import install
from support.wait import WAIT_TIMEOUT

from .shop import Order, Shop, begin_immediately


@pytest.fixture
def web() -> Flask:
    return Flask(__name__)


@pytest.fixture(params=["installed", "hand-written"])
def db(request: pytest.FixtureRequest, shop: Shop, web: Flask) -> Iterator[Any]:
    web.config["SQLALCHEMY_DATABASE_URI"] = shop.url
    web.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"pool_size": 2, "max_overflow": 0}
    db = SQLAlchemy(web)
    if request.param == "installed":
        install(shop.app, web)
    else:

        @shop.app.around
        def app_context() -> Iterator[None]:
            with web.app_context():
                yield

    yield db
    with web.app_context():
        db.engine.dispose()


def add(db: Any, status: str) -> None:
    db.session.add(Order(status=status))


def test_a_parallel_steps_rollback_spares_its_sibling(shop: Shop, db: Any) -> None:
    has_added, has_rolled_back = threading.Event(), threading.Event()

    def first() -> None:
        add(db, "first")
        has_added.set()
        assert has_rolled_back.wait(WAIT_TIMEOUT)
        db.session.commit()

    def second() -> None:
        assert has_added.wait(WAIT_TIMEOUT)
        db.session.rollback()
        has_rolled_back.set()

    def flow() -> None:
        rota.current_job().parallel({"first": first, "second": second})

    assert shop.run(flow) == ("done", ["first"])


def test_async_parallel_steps_have_their_own_sessions(shop: Shop, db: Any) -> None:
    sessions = []

    async def write(status: str) -> None:
        sessions.append(db.session())
        add(db, status)

    async def flow() -> None:
        sessions.append(db.session())
        await rota.current_job().aparallel({name: partial(write, name) for name in "ab"})

    assert shop.run(flow) == ("done", ["a", "b"])
    assert len(set(sessions)) == 3


def test_a_step_commits_when_it_returns_and_rolls_back_when_it_fails(shop: Shop, db: Any) -> None:
    def fail() -> None:
        add(db, "failed")
        raise rota.Fail("out of stock")

    def flow() -> None:
        job = rota.current_job()
        with suppress(rota.StepFailed):
            job.step("fail", fail)
        job.step("add", add, db, "step")
        job.parallel({"parallel": partial(add, db, "parallel")})
        add(db, "task")
        job.step("no database", int)
        job.sleep("cool off", 60)
        db.session.commit()

    assert shop.run(flow) == ("done", ["parallel", "step", "task"])


@pytest.mark.parametrize("commits", [False, True])
def test_a_parallel_step_must_not_change_a_row_from_outside(shop: Shop, db: Any, commits: bool) -> None:
    def ship(order: Order) -> None:
        order.status = "shipped"
        add(db, "label")
        if commits:
            db.session.commit()

    def flow() -> None:
        rota.current_job().parallel({"ship": partial(ship, db.session.get(Order, 1))})

    shop.add("new")
    assert shop.run(flow) == ("dead", ["new"])
    assert "load the row inside the step" in shop.error


@pytest.mark.parametrize(("own_context", "outcome"), [(False, ("dead", [])), (True, ("done", ["step", "task"]))])
def test_a_parallel_step_does_not_commit_its_tasks_writes(
    shop: Shop, web: Flask, db: Any, own_context: bool, outcome: object
) -> None:
    def write() -> None:
        with web.app_context() if own_context else nullcontext():
            add(db, "step")
            db.session.commit()

    def flow() -> None:
        add(db, "task")
        rota.current_job().parallel({"write": write, "no database": int})
        db.session.commit()

    assert shop.run(flow) == outcome


def test_a_job_that_has_only_read_frees_its_connection(shop: Shop, web: Flask, db: Any) -> None:
    seen = []

    def flow() -> None:
        order = db.session.get(Order, 1)
        rota.current_job().parallel({"look": lambda: seen.extend([order.status, db.engine.pool.checkedout()])})

    if shop.is_sqlite:
        with web.app_context():
            begin_immediately(db.engine)
    shop.add("new")
    assert shop.run(flow) == ("done", ["new"])
    assert seen == ["new", 0]


@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO orders (status) VALUES ('rolled back')",
        "SELECT * FROM orders FOR UPDATE",
        "SELECT pg_advisory_xact_lock(7)",
        "DECLARE pages CURSOR FOR SELECT 1",
    ],
)
def test_a_job_keeps_a_transaction_that_is_in_use(shop: Shop, db: Any, statement: str) -> None:
    seen = []

    def flow() -> None:
        db.session.execute(text(statement))
        rota.current_job().parallel({"look": lambda: seen.append(db.engine.pool.checkedout())})

    shop.add("new")
    assert shop.run(flow) == ("done", ["new"])
    assert seen == [1]


def test_a_parallel_step_sees_the_jobs_globals_but_does_not_tear_them_down(shop: Shop, web: Flask, db: Any) -> None:
    seen = []
    web.teardown_appcontext(lambda error: seen.append(sorted(g)))

    def flow() -> None:
        g.tenant = "acme"
        rota.current_job().parallel({"look": lambda: setattr(g, g.tenant, True)})

    assert shop.run(flow) == ("done", [])
    assert seen == [["acme"], ["tenant"]]


@pytest.mark.parametrize("db", ["installed"], indirect=True)
def test_a_hook_has_its_own_context(shop: Shop, db: Any) -> None:
    @shop.app.on_dead
    def record(job: object, error: object) -> None:
        add(db, "hook")
        db.session.commit()

    def flow() -> None:
        add(db, "task")
        raise rota.Fail("out of stock")

    assert shop.run(flow) == ("dead", ["hook"])


def test_an_atomic_step_does_not_succeed_without_its_other_writes(shop: Shop, db: Any) -> None:
    @rota.atomic(shop.engine.begin)
    def book(connection: object) -> None:
        db.session.add(Order(id=1, status="duplicate"))

    def flow() -> None:
        rota.current_job().step("book", book)

    shop.add("new")
    assert shop.run(flow) == ("dead", ["new"])
    assert "must write through the session that it is passed" in shop.error


def test_a_factory_is_refused() -> None:
    with pytest.raises(TypeError, match="must be a Flask app"):
        install(rota.App("memory://"), lambda: Flask(__name__))  # type: ignore[arg-type]


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("task_writes", "state"), [(False, "done"), (True, "dead")])
def test_a_steps_query_does_not_block_its_checkpoint(
    shop: Shop, web: Flask, db: Any, task_writes: bool, state: str
) -> None:
    def flow() -> None:
        if task_writes:
            add(db, "task")
        rota.current_job().step("count", lambda: db.session.query(Order).count())

    with web.app_context():
        begin_immediately(db.engine)
    assert shop.run(flow) == (state, [])
    assert ("the task's writes hold SQLite's lock" in shop.error) == task_writes


@pytest.mark.parametrize("status", ["added", "duplicate"])
def test_a_step_can_begin_with_a_savepoint(shop: Shop, db: Any, status: str) -> None:
    def get_or_create() -> None:
        with suppress(IntegrityError), db.session.begin_nested():
            db.session.add(Order(id=1 if status == "duplicate" else 9, status=status))
        add(db, "step")

    def flow() -> None:
        rota.current_job().step("get or create", get_or_create)

    shop.add("new")
    assert shop.run(flow) == ("done", ["new", "step"] if status == "duplicate" else ["added", "new", "step"])

"""The recipes in the guide to SQLAlchemy."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, make_url

import rota

from .helpers import Load, load_models, read_block, read_statuses


@pytest.fixture(params=["sqlite", "postgresql"])
def shop(request: pytest.FixtureRequest, load: Load) -> Iterator[Any]:
    """The SQLAlchemy guide's application, with its session per job."""
    url, driver = "sqlite:///test.db", "sqlite"
    if request.param == "postgresql":
        url, driver = request.getfixturevalue("empty_postgres_url"), "postgresql+psycopg"
    shop, engine = load_models(load), create_engine(make_url(url).set(drivername=driver))
    shop.Base.metadata.create_all(engine)
    load("integrations/sqlalchemy.md", "sqlalchemy.install(", until=r"^@app\.task", engine=engine)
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
    load("integrations/sqlalchemy.md", "scoped_session(", until=until, app=app)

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


@pytest.mark.parametrize("shop", ["sqlite"], indirect=True)
def test_a_job_takes_no_write_lock_until_it_uses_its_session(shop: Any, load: Load) -> None:
    load("integrations/sqlalchemy.md", "BEGIN IMMEDIATE")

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

"""What must have ended before a step's checkpoint: its locks, and its writes in other transactions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import rota
import rota.contrib.flask
from rota.contrib.sqlalchemy import install

from .shop import Order, Shop, begin_immediately


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
@pytest.mark.parametrize("cause", ["no rows", "failed insert", "begin immediate", "no rows in a block"])
def test_a_lock_without_a_write_does_not_block_the_checkpoint(shop: Shop, cause: str) -> None:
    @shop.app.around
    def own() -> Iterator[Session]:
        with Session(shop.engine) as session, session.begin() if cause == "no rows in a block" else ExitStack():
            yield session

    def look() -> None:
        if cause == "begin immediate":
            own().get(Order, 1)
        elif cause == "failed insert":
            with suppress(sa.exc.IntegrityError):
                own().execute(sa.insert(Order).values(id=1, status="again"))
        else:
            own().execute(sa.update(Order).filter_by(status="stale").values(status="expired"))

    def flow() -> None:
        if cause == "begin immediate":
            look()  # This takes the lock before the workflow's first write.
        rota.current_job().step("look", look)

    shop.add("new")
    if cause == "begin immediate":
        begin_immediately(shop.engine)
    assert shop.run(flow, max_attempts=1) == ("dead" if cause == "no rows in a block" else "done", ["new"])
    assert ("hold SQLite's lock" in shop.error) == (cause == "no rows in a block")


def test_a_refused_parallel_step_gives_up_its_scoped_sessions_locks(shop: Shop) -> None:
    sessions, used = scoped_session(sessionmaker(shop.engine)), []

    @shop.app.around
    def own() -> Iterator[Any]:
        try:
            yield sessions
        finally:
            sessions.remove()

    def write() -> None:
        used.append(sessions())
        sessions.execute(sa.insert(Order).values(status="forgotten"))

    def flow() -> None:
        rota.current_job().parallel({"write": write, "no database": int})

    with shop.app.testing() as shop.jobs:
        assert shop.run(flow) == ("dead", [])
    assert "has uncommitted writes in" in shop.error
    assert not used[0].in_transaction()


@pytest.mark.parametrize("kind", ["installed", "hand-written", "flask"])
def test_an_atomic_step_that_writes_elsewhere_is_refused_before_it_commits(shop: Shop, kind: str) -> None:
    def own() -> Iterator[Session]:
        with Session(shop.engine) as session, session.begin():
            yield session

    db: Any
    if kind == "flask":
        web = Flask(__name__)
        web.config.update(SQLALCHEMY_DATABASE_URI=shop.url, SQLALCHEMY_ENGINE_OPTIONS={"poolclass": sa.NullPool})
        db = SQLAlchemy(web).session
        rota.contrib.flask.install(shop.app, web)
    else:
        db = install(shop.app, shop.engine) if kind == "installed" else shop.app.around(own)

    @rota.atomic(shop.engine.begin)
    def book(connection: sa.Connection) -> None:
        connection.execute(sa.insert(Order).values(status="booked"))
        db().add(Order(status="elsewhere"))

    def flow() -> None:
        rota.current_job().step("book", book)

    assert shop.run(flow) == ("dead", [])
    assert ("has uncommitted writes in" if kind == "hand-written" else "session that it is passed") in shop.error


def test_flasks_other_database_commits_before_an_atomic_step(shop: Shop, tmp_path: Path) -> None:
    ledger = sa.create_engine(f"sqlite:///{tmp_path}/ledger.db", poolclass=sa.NullPool)
    Order.metadata.create_all(ledger)
    web = Flask(__name__)
    web.config.update(SQLALCHEMY_DATABASE_URI=ledger.url, SQLALCHEMY_ENGINE_OPTIONS={"poolclass": sa.NullPool})
    db = SQLAlchemy(web)
    rota.contrib.flask.install(shop.app, web)
    sa.event.listen(db.session, "before_commit", lambda session: shop.fail_once())

    @rota.atomic(shop.engine.begin)
    def book(connection: sa.Connection) -> None:
        connection.execute(sa.insert(Order).values(status="booked"))
        db.session.add(Order(status="entry"))

    def flow() -> None:
        rota.current_job().step("book", book)

    assert shop.run(flow) == ("done", ["booked"])
    with Session(ledger) as session:
        assert session.scalars(sa.select(Order.status)).all() == ["entry"]

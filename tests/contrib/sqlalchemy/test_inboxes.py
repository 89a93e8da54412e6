"""An inbox closes although its task's session holds SQLite's write lock. Contract: F19."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import text
from sqlalchemy.orm import Session, sessionmaker

import rota
import rota.contrib.flask
from rota.contrib.sqlalchemy import install

from .shop import Base, Order, Shop, begin_immediately

CHAT = rota.Inbox("chat", str)


def provide_session(shop: Shop, kind: str) -> Any:
    if kind == "flask":
        web = Flask(__name__)
        web.config["SQLALCHEMY_DATABASE_URI"] = shop.url
        web.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"poolclass": type(shop.async_engine().pool)}
        sessions = SQLAlchemy(web).session
        rota.contrib.flask.install(shop.app, web)

        @shop.app.around
        def commit() -> Iterator[None]:
            yield
            sessions.commit()

        return sessions
    if kind == "immediate" and shop.is_sqlite:
        begin_immediately(shop.engine)
    if kind.startswith("hand-written"):

        @shop.app.around
        def db() -> Iterator[Session]:
            with Session(shop.engine) as session, session.begin():
                session.execute(text("DELETE FROM orders"))  # Locks the store before the task starts.
                yield session
                if kind.endswith("ack"):
                    rota.current_job().ack(tx=session)

        return db
    engines = {"binds": sessionmaker(binds={Base: shop.engine}), "async": shop.async_engine()}
    return install(shop.app, engines.get(kind, shop.engine))


@pytest.mark.parametrize("has_message", [False, True])
@pytest.mark.parametrize(
    "kind", ["installed", "async", "binds", "immediate", "flask", "hand-written", "hand-written with ack"]
)
def test_a_task_returns_with_uncommitted_writes(shop: Shop, kind: str, has_message: bool) -> None:
    db = provide_session(shop, kind)

    def write() -> None:
        db().add(Order(status="written"))
        db().flush()

    async def awrite() -> None:
        db().add(Order(status="written"))
        await db().flush()

    result = shop.app.task(inbox=CHAT, max_attempts=1)(awrite if kind == "async" else write).enqueue()
    assert not has_message or result.send(CHAT, "unread", key="1")
    shop.app.drain(raises=False)

    assert (result.record().state, shop.statuses()) == (("dead", []) if has_message else ("done", ["written"]))

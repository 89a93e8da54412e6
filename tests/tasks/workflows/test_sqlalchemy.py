"""Atomic steps in SQLAlchemy sessions. Contract: F2."""

from typing import Any

import pytest
from sqlalchemy import NullPool, create_engine, make_url
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

import rota

DRIVERS = {"sqlite": ("sqlite", "sqlite+aiosqlite"), "postgresql": ("postgresql+psycopg", "postgresql+psycopg")}


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "entries"
    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int]


@pytest.mark.parametrize("engine", ["sqlite", pytest.param("postgresql", marks=pytest.mark.long)], indirect=True)
def test_a_failed_flush_discards_the_checkpoint(app: rota.App, jobs: Any, engine: str, url: str) -> None:
    sync_url, async_url = (make_url(url).set(drivername=name, query={}) for name in DRIVERS[engine])
    database = create_engine(sync_url, poolclass=NullPool)
    sessions, async_sessions = (
        sessionmaker(database),
        async_sessionmaker(create_async_engine(async_url, poolclass=NullPool)),
    )
    Base.metadata.create_all(database)

    def book(session: Any) -> None:
        session.add(Entry(cents=None if rota.current_job().attempts == 1 else 5))

    async def abook(session: Any) -> None:
        book(session)

    @app.task(backoff=0)
    def flow() -> None:
        rota.current_job().step("book", rota.atomic(sessions.begin)(book))

    @app.task(backoff=0)
    async def aflow() -> None:
        await rota.current_job().astep("book", rota.atomic(async_sessions.begin)(abook))

    app.enqueue_many([flow.item(), aflow.item()])
    assert app.drain(raises=False) == 4

    with sessions() as session:
        assert [entry.cents for entry in session.query(Entry)] == [5, 5]
    Base.metadata.drop_all(database)

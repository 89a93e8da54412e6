"""The model of the tests, and helpers to run a job and read its rows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from sqlalchemy import NullPool, create_engine, event, make_url, select
from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import rota


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    status: Mapped[str]


class Shop:
    def __init__(self, app: rota.App, jobs: Any, url: str) -> None:
        self.app, self.jobs = app, jobs
        self.is_sqlite = url.startswith("sqlite")
        self.url = make_url(url).set(drivername="sqlite" if self.is_sqlite else "postgresql+psycopg", query={})
        self.engine = create_engine(self.url)
        self.connect_args: dict[str, Any] = {}
        self.error = ""
        self._outages = [ConnectionError("the warehouse is restarting")]

    def async_engine(self) -> AsyncEngine:
        driver = "sqlite+aiosqlite" if self.is_sqlite else "postgresql+asyncpg"
        return create_async_engine(self.url.set(drivername=driver), poolclass=NullPool)

    def fail_once(self) -> None:
        if self._outages:
            raise self._outages.pop()

    def add(self, status: str) -> None:
        with Session(self.engine) as session, session.begin():
            session.add(Order(status=status))

    def statuses(self) -> list[str]:
        with Session(self.engine) as session:
            return sorted(session.scalars(select(Order.status)))

    def run(self, function: Callable[[], Any], **options: Any) -> tuple[str, list[str]]:
        """Run a function as a job, through its waits and retries. Return the job's state and the stored statuses."""
        result = self.app.task(**options)(function).enqueue()
        for _ in range(3):
            self.app.drain(raises=False)
            self.jobs.clock.advance(61)
        record = result.record()
        self.error = record.last_error or ""
        return record.state, self.statuses()


def begin_immediately(engine: Any) -> None:
    """Make every SQLite transaction take the write lock, as the guide does."""
    engine.dispose()
    event.listen(engine, "connect", lambda connection, record: setattr(connection, "isolation_level", None))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))

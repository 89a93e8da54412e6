"""Sessions that zope.sqlalchemy manages."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
import transaction
import zope.sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from .shop import Shop


def payloads(shop: Shop) -> list[str]:
    return [job.payload for job in shop.app.store.queue("mail").jobs()]


def test_a_job_that_is_the_only_write_follows_the_transaction(shop: Shop) -> None:
    sessions, manager = scoped_session(sessionmaker(shop.engine)), transaction.TransactionManager(explicit=True)
    zope.sqlalchemy.register(sessions, transaction_manager=manager)

    with suppress(KeyError), manager:
        shop.app.store.queue("mail").enqueue("aborted", tx=sessions)
        raise KeyError
    with manager:
        shop.app.store.queue("mail").enqueue("committed", tx=sessions)

    assert payloads(shop) == ["committed"]


def test_an_async_session_is_marked_too(shop: Shop) -> None:
    manager = transaction.TransactionManager(explicit=True)

    async def send() -> None:
        async with AsyncSession(shop.async_engine()) as session:
            zope.sqlalchemy.register(session.sync_session, transaction_manager=manager)
            manager.begin()
            await shop.app.store.as_async().queue("mail").enqueue("committed", tx=session)
            await session.run_sync(lambda _: manager.commit())

    asyncio.run(send())

    assert payloads(shop) == ["committed"]


def test_other_sessions_are_left_alone(shop: Shop) -> None:
    with Session(shop.engine) as session:
        shop.app.store.queue("mail").enqueue("plain", tx=session)
        transaction.abort()
        session.commit()

    assert payloads(shop) == ["plain"]


def test_a_missing_private_name_is_reported(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("zope.sqlalchemy.datamanager._SESSION_STATE")

    with Session(shop.engine) as session, pytest.raises(RuntimeError, match=r"zope.sqlalchemy \d.*_SESSION_STATE"):
        shop.app.store.queue("mail").enqueue("plain", tx=session)

"""`send`, `rerun` and `backfill` commit with the caller's connection or session. Contract: X2, F19, F22, S7."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from typing import Any

import psycopg
import pytest
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from support.studio import CHAT, QUEUE, SCHEDULE, SECRET, YEARS, Studio, said

from .shop import Shop
from .test_inboxes import provide_session


def connect(shop: Shop, kind: str) -> Any:
    if kind == "driver" and shop.is_sqlite:
        connection = sqlite3.connect(str(shop.url.database))
        connection.execute("BEGIN")
        return connection
    if kind == "driver":
        return psycopg.connect(shop.url.set(drivername="postgresql").render_as_string())
    return Session(shop.engine) if kind == "session" else shop.engine.connect()


@pytest.mark.parametrize("ending", ["commit", "rollback"])
@pytest.mark.parametrize("kind", ["driver", "connection", "session", "async session"])
def test_the_calls_follow_the_transaction(shop: Shop, kind: str, ending: str) -> None:
    studio = Studio(shop.app)
    chat = studio.agent.enqueue(SECRET)
    studio.start("rerun", "backfill")
    done = studio.results(studio.article)[0].id

    async def view() -> None:
        store = studio.store.as_async()
        async with AsyncSession(shop.async_engine()) as tx:
            assert all([await chat.asend(CHAT, key, key=key, tx=tx) for key in "aab"])
            await store.rerun(done, from_step="draft", tx=tx)
            assert [len(await store.schedules.backfill(SCHEDULE, *YEARS, tx=tx)) for _ in range(2)] == [1, 0]
            await getattr(tx, ending)()

    if kind == "async session":
        asyncio.run(view())
    else:
        with closing(connect(shop, kind)) as tx:
            assert all(chat.send(CHAT, key, key=key, tx=tx) for key in "aab")
            studio.store.rerun(done, from_step="draft", tx=tx)
            assert [len(studio.store.schedules.backfill(SCHEDULE, *YEARS, tx=tx)) for _ in range(2)] == [1, 0]
            getattr(tx, ending)()

    if ending == "commit":
        assert studio.run() == 3
        assert (said(chat), said(studio.results(studio.article)[-1])) == ([SECRET, "a", "b"], [f"{SECRET} draft"])
    else:
        assert (studio.run(), [job.id for job in studio.store.queue(QUEUE).jobs("pending")]) == (0, [chat.id])


@pytest.mark.long
@pytest.mark.parametrize("kind", ["installed", "flask"])
def test_the_program_runs_with_a_session_in_each_job(shop: Shop, kind: str) -> None:
    provide_session(shop, kind)
    studio = Studio(shop.app)
    studio.start()
    studio.finish()

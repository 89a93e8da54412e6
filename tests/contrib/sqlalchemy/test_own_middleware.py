"""Hand-written middleware that yields a session."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

import rota
from support.wait import WAIT_TIMEOUT
from support.workers import logged

from .shop import Order, Shop


def add_middleware(shop: Shop, *, acks: bool = True) -> Any:
    @shop.app.around
    def db() -> Iterator[Session]:
        with Session(shop.engine) as session, session.begin():
            yield session
            if acks:
                rota.current_job().ack(tx=session)

    return db


@pytest.mark.parametrize("is_parallel", [False, True])
@pytest.mark.parametrize("is_saved", [False, True], ids=["called", "saved"])
def test_a_step_must_not_use_the_session(shop: Shop, is_parallel: bool, is_saved: bool) -> None:
    db = add_middleware(shop)

    def flow() -> None:
        job, saved = rota.current_job(), db()

        def write() -> None:
            (saved if is_saved else db()).add(Order(status="lost"))

        job.parallel({"write": write}) if is_parallel else job.step("write", write)
        job.sleep("cool off", 60)

    assert shop.run(flow) == ("dead", [])
    assert "rota.contrib.sqlalchemy.install" in shop.error


@pytest.mark.parametrize("uses_step", [False, True])
def test_an_async_session_is_guarded_too(shop: Shop, uses_step: bool) -> None:
    engine = shop.async_engine()

    @shop.app.around
    async def db() -> AsyncIterator[AsyncSession]:
        async with AsyncSession(engine) as session, session.begin():
            yield session
            await rota.current_job().aack(tx=session)

    async def write() -> None:
        db().add(Order(status="placed"))

    async def flow() -> None:
        await (rota.current_job().astep("write", write) if uses_step else write())
        await rota.current_job().aack()

    assert shop.run(flow) == (("dead", []) if uses_step else ("done", ["placed"]))


@pytest.mark.parametrize(("commits", "outcome"), [(True, ("done", ["placed"])), (False, ("dead", []))])
def test_a_step_may_commit_a_session_that_has_no_block(shop: Shop, commits: bool, outcome: object) -> None:
    @shop.app.around
    def db() -> Iterator[Session]:
        with Session(shop.engine) as session:
            yield session
            session.commit()

    def write() -> None:
        db().execute(text("INSERT INTO orders (status) VALUES ('placed')"))
        if commits:
            db().commit()

    def flow() -> None:
        rota.current_job().step("write", write)
        rota.current_job().sleep("cool off", 60)

    assert shop.run(flow) == outcome


def test_a_step_may_have_its_own_session(shop: Shop) -> None:
    db = add_middleware(shop)

    def flow() -> None:
        db().add(Order(status="task"))
        rota.current_job().step("write", shop.add, "step")
        rota.current_job().sleep("cool off", 60)

    assert shop.run(flow) == ("done", ["step", "task"])


@pytest.mark.parametrize("middleware_acks", [False, True])
@pytest.mark.parametrize("passes_session", [False, True])
def test_a_tasks_ack_keeps_its_writes(shop: Shop, middleware_acks: bool, passes_session: bool) -> None:
    db = add_middleware(shop, acks=middleware_acks)

    def flow() -> None:
        db().add(Order(status="placed"))
        rota.current_job().ack(tx=db() if passes_session else None)

    assert shop.run(flow) == ("done", ["placed"])


def test_a_hook_must_not_use_a_hung_jobs_session(shop: Shop, caplog: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("rota.worker.policy.MAX_OVERRUN", 0.05)
    db, has_run = add_middleware(shop), threading.Event()

    @shop.app.task(timeout=0.05, max_attempts=1)
    def hang() -> None:
        has_run.wait(WAIT_TIMEOUT)

    hang.on_dead(lambda job, error: db().add(Order(status="lost")))
    hang.on_dead(lambda job, error: shop.add("own session"))
    hang.on_dead(lambda job, error: has_run.set())
    hang.enqueue()
    shop.app.run(burst=True)

    (failure,) = logged(caplog, "hook_failed")
    assert "db() is the job's session" in str(failure.exc_info[1])
    assert shop.statuses() == ["own session"]

"""`rota.contrib.sqlalchemy.install`."""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from sqlalchemy import event, text
from sqlalchemy.orm import sessionmaker

import rota
from rota.contrib.sqlalchemy import install
from support.wait import WAIT_TIMEOUT

from .shop import Order, Shop, begin_immediately


@pytest.fixture
def db(shop: Shop) -> Any:
    return install(shop.app, shop.engine)


def add(db: Any, status: str) -> None:
    db().add(Order(status=status))


async def aadd(db: Any, status: str) -> None:
    db().add(Order(status=status))
    await db().flush()


@pytest.mark.parametrize("store", ["same database", "memory", "another file"])
def test_every_write_of_a_workflow_happens_once(shop: Shop, db: Any, store: str, tmp_path: Any) -> None:
    def count(number: int) -> int | None:
        add(db, f"round {number}")
        return None if number else 1

    def flaky() -> None:
        add(db, "flaky")
        db().flush()
        shop.fail_once()

    def flow() -> None:
        job = rota.current_job()
        job.step("first", add, db, "step")
        add(db, "task")
        job.parallel({"a": partial(add, db, "parallel"), "b": flaky})
        job.loop("loop", count, 0)
        job.sleep("cool off", 60)

    expected = "done", ["flaky", "parallel", "round 0", "round 1", "step", "task"]
    if store == "same database":
        assert shop.run(flow) == expected
    else:
        with shop.app.testing("memory://" if store == "memory" else f"sqlite:///{tmp_path}/jobs.db") as shop.jobs:
            assert shop.run(flow) == expected


@pytest.mark.parametrize("acks", [False, True])
def test_every_write_of_an_async_workflow_happens_once(shop: Shop, acks: bool) -> None:
    db = install(shop.app, shop.async_engine())

    async def ship(order: Order) -> None:
        order.status = "shipped"

    @shop.app.on_success
    async def audit(job: object, result: object) -> None:
        await aadd(db, "hook")

    async def flow() -> None:
        job = rota.current_job()
        await job.astep("ship", ship, await db().get_one(Order, 1))
        await job.aparallel({name: partial(aadd, db, name) for name in "ab"})
        await job.asleep("cool off", 60)
        await aadd(db, "task")
        shop.fail_once()
        if acks:
            assert await job.aack()

    shop.add("new")
    assert shop.run(flow) == ("done", ["a", "b", "hook", "shipped", "task"])


def test_an_app_can_have_both_kinds_of_session(shop: Shop, db: Any) -> None:
    async_db = install(shop.app, shop.async_engine())

    def flow() -> None:
        rota.current_job().step("add", add, db, "sync")

    async def aflow() -> None:
        await rota.current_job().astep("add", aadd, async_db, "async")

    assert shop.run(flow) == ("done", ["sync"])
    assert shop.run(aflow) == ("done", ["async", "sync"])


@pytest.mark.parametrize("place", ["task", "step", "parallel", "own ack"])
def test_the_writes_of_a_job_that_has_lost_its_lease_are_rolled_back(shop: Shop, db: Any, place: str) -> None:
    def write() -> None:
        add(db, "late")
        shop.app.store.queue("default").cancel(rota.current_job().id)

    @shop.app.task
    def flow() -> None:
        job = rota.current_job()
        {"step": partial(job.step, "w", write), "parallel": partial(job.parallel, {"w": write})}.get(place, write)()
        if place == "own ack":
            acks.append(job.ack())

    acks: list[bool] = []
    flow.enqueue()
    shop.app.drain(raises=False)

    assert (shop.statuses(), acks) == ([], [False] if place == "own ack" else [])


def test_an_ack_commits_the_writes_before_it_even_if_the_task_then_fails(shop: Shop, db: Any) -> None:
    def flow() -> None:
        add(db, "before")
        db().flush()
        assert rota.current_job().ack()
        assert not rota.current_job().ack()
        add(db, "after")
        shop.fail_once()

    assert shop.run(flow) == ("done", ["before"])


@pytest.mark.parametrize("tx", ["none", "session", "store"])
def test_a_task_may_ack_its_own_job(shop: Shop, db: Any, tx: str) -> None:
    def flow() -> None:
        add(db, "before")
        if tx == "store":
            with shop.app.store.transaction() as transaction:
                rota.current_job().ack(tx=transaction)
        else:
            rota.current_job().ack(tx=db() if tx == "session" else None)
        add(db, "after")

    assert shop.run(flow) == ("done", ["after", "before"])


def test_a_handler_that_asks_for_a_retry_writes_once(shop: Shop, db: Any) -> None:
    @shop.app.handler("orders")
    def handle(job: rota.Job) -> None:
        add(db, "placed")
        job.retry(delay=0) if job.attempts == 1 else job.ack()

    shop.app.store.queue("orders").enqueue(1)
    shop.app.drain()

    assert shop.statuses() == ["placed"]


def test_a_task_must_not_commit_but_a_step_may(shop: Shop, db: Any) -> None:
    def commit(status: str) -> None:
        add(db, status)
        db().commit()

    def flow() -> None:
        rota.current_job().step("commit", commit, "step")
        commit("task")

    assert shop.run(flow) == ("dead", ["step"])
    assert "call flush() instead" in shop.error


def test_a_task_that_swallows_the_refusal_to_commit_writes_once(shop: Shop, db: Any) -> None:
    def flow() -> None:
        add(db, "task")
        with suppress(Exception):
            db().commit()
        shop.fail_once()

    assert shop.run(flow) == ("done", ["task"])


def test_a_handled_failure_leaves_no_writes(shop: Shop, db: Any) -> None:
    def ship() -> None:
        add(db, "shipped")
        db().flush()
        raise rota.Fail("out of stock")

    def flow() -> None:
        with suppress(rota.StepFailed):
            rota.current_job().step("ship", ship)
        rota.current_job().step("refund", add, db, "refunded")

    assert shop.run(flow) == ("done", ["refunded"])


@pytest.mark.parametrize("change", ["row", "flushed row", "statement"])
def test_a_parallel_step_must_not_change_the_jobs_session(shop: Shop, db: Any, change: str) -> None:
    def flow() -> None:
        session = db()
        order = session.get_one(Order, 1)

        def ship() -> None:
            add(db, "label")
            if change == "statement":
                session.execute(text("UPDATE orders SET status = 'shipped'"))
            else:
                order.status = "shipped"
            if change == "flushed row":
                session.flush()

        rota.current_job().parallel({"ship": ship})

    shop.add("new")
    assert shop.run(flow) == ("dead", ["new"])
    assert "load the row inside the step" in shop.error


def test_a_task_sees_what_its_parallel_steps_have_changed(shop: Shop, db: Any) -> None:
    def ship() -> None:
        db().get_one(Order, 1).status = "shipped"

    def flow() -> None:
        order = db().get_one(Order, 1)
        rota.current_job().parallel({"ship": ship})
        order.status += " and billed"

    if shop.is_sqlite:
        begin_immediately(shop.engine)
    shop.add("new")
    assert shop.run(flow) == ("done", ["shipped and billed"])


@pytest.mark.parametrize("write", ["change", "raw SQL"])
def test_a_step_must_not_collide_with_the_tasks_writes(shop: Shop, db: Any, write: str) -> None:
    def flow() -> None:
        if write == "change":
            db().get_one(Order, 1).status = "packing"
        else:
            db().execute(text("UPDATE orders SET status = 'packing'"))
        rota.current_job().step("ship", lambda: db().execute(text("UPDATE orders SET status = 'shipped'")).close())

    shop.add("new")
    assert shop.run(flow) == ("dead", ["new"])
    assert "move those writes into a step" in shop.error


def test_a_tasks_change_waits_for_the_end_of_steps_that_need_no_session(shop: Shop, db: Any) -> None:
    def flow() -> None:
        db().get_one(Order, 1).status += " and mailed"
        rota.current_job().step("mail", int)
        rota.current_job().sleep("cool off", 60)

    shop.add("new")
    assert shop.run(flow) == ("done", ["new and mailed"])


@pytest.mark.parametrize(("uses_db", "outcome"), [(False, ("done", ["own"])), (True, ("dead", []))])
def test_an_atomic_step_writes_through_its_own_session(shop: Shop, db: Any, uses_db: bool, outcome: object) -> None:
    @rota.atomic(sessionmaker(shop.engine).begin)
    def book(session: Any) -> None:
        session.add(Order(status="own"))
        if uses_db:
            add(db, "other")

    def flow() -> None:
        rota.current_job().step("book", book)

    assert shop.run(flow) == outcome


def test_a_hook_commits_its_own_session_while_the_job_hangs(shop: Shop, db: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("rota.worker.policy.MAX_OVERRUN", 0.05)
    has_run = threading.Event()

    @shop.app.task(timeout=0.05, max_attempts=1)
    def hang() -> None:
        add(db, "hung")
        has_run.wait(WAIT_TIMEOUT)

    @hang.on_dead
    def fail(job: object, error: object) -> None:
        add(db, "failed hook")
        raise ConnectionError

    hang.on_dead(lambda job, error: add(db, "hook"))
    hang.on_dead(lambda job, error: has_run.set())
    hang.enqueue()
    shop.app.run(burst=True)

    assert shop.statuses() == ["hook"]


def test_a_job_that_does_not_use_its_session_takes_no_connection(shop: Shop, db: Any) -> None:
    checkouts = []
    event.listen(shop.engine, "checkout", lambda *args: checkouts.append(args))

    @shop.app.task
    def flow() -> None:
        rota.current_job().step("mail", int)

    flow.enqueue()

    assert (shop.app.drain(), checkouts) == (1, [])


def test_a_url_is_refused() -> None:
    with pytest.raises(TypeError, match="got str: pass the result of create_engine"):
        install(rota.App("memory://"), "sqlite://")  # type: ignore[call-overload]

"""Workflow steps and `transaction.atomic()`. Contract: F9."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import transaction

import rota

from .project import Project

ADVICE = "move the block into a step's function, and leave this call outside the block"


@pytest.fixture
def site(make: Callable[..., Project]) -> Iterator[Project]:
    """A project whose store is in its own database."""
    created = make()
    created.execute("CREATE TABLE notes (text varchar(100))")
    yield created
    created.execute("DROP TABLE notes")


def write(site: Project, text: str) -> None:
    site.execute("INSERT INTO notes (text) VALUES (%s)", text)


def atomic(site: Project) -> Any:
    return transaction.atomic(using=site.alias)


def assert_refused(site: Project, result: rota.Result[Any], subject: str) -> None:
    job = result.record()
    assert job is not None
    assert (job.state, job.attempts) == ("dead", 1)
    assert f"{subject} is inside transaction.atomic() on the database {site.alias!r}" in str(job.last_error)
    assert ADVICE in str(job.last_error)


@pytest.mark.parametrize("call", ["step", "loop"])
@pytest.mark.parametrize("opener", ["decorator", "middleware", "with"])
def test_a_step_in_the_jobs_block_is_refused_until_the_block_moves_into_it(
    site: Project, opener: str, call: str
) -> None:
    place, calls = opener, []

    def block(here: str) -> AbstractContextManager[None]:
        return atomic(site) if place == here else nullcontext()

    @site.app.around
    def middleware() -> Iterator[None]:
        with block("middleware"):
            yield

    def invoice(text: str) -> None:
        calls.append(text)
        with block("step"):
            write(site, text)

    def charge() -> None:
        calls.append("charge")
        if calls.count("charge") == 1:
            raise ConnectionError("the bank is down")

    def body() -> None:
        job = rota.current_job()
        with block("with"):
            site.execute("DELETE FROM notes WHERE text = 'draft'")  # Takes SQLite's write lock.
            try:
                getattr(job, call)("invoice", invoice, "invoice")
            except Exception:
                calls.append("caught")
            job.step("charge", charge)
            job.sleep("grace period", 60)
            job.step("receipt", invoice, "receipt")

    @site.app.task(keep_done=600)
    def flow() -> None:
        (atomic(site)(body) if place == "decorator" else body)()

    result = flow.enqueue()
    site.drain()
    assert_refused(site, result, f"{call} 'invoice'")
    assert calls == []

    place = "step"
    site.store.queue("default").redrive([result.id])
    site.drain(advance=True)
    result.get(wait=0)
    assert site.notes() == ["invoice", "receipt"]


def test_a_worker_refuses_a_step_in_a_thread_of_a_sync_or_async_task(site: Project) -> None:
    body = atomic(site)(lambda: rota.current_job().step("write", write, site, "lost"))

    @site.app.task
    async def in_async_task() -> None:
        await sync_to_async(body)()

    results = [site.app.task(name="sync")(body).enqueue(), in_async_task.enqueue()]
    site.app.run(burst=True)
    for result in results:
        assert_refused(site, result, "step 'write'")


def test_a_finished_step_is_refused_too(site: Project) -> None:
    @site.app.task
    def flow() -> None:
        job = rota.current_job()
        with atomic(site) if site.notes() else nullcontext():
            job.step("write", write, site, "kept")
        job.sleep("rest", 60)

    result = flow.enqueue()
    site.drain(advance=True)
    assert_refused(site, result, "step 'write'")


@pytest.mark.parametrize("run", ["drain", "adrain", "arun"])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_block_around_a_drain_or_worker_neither_counts_nor_hides_the_jobs_own(
    site: Project, run: str, is_async: bool
) -> None:
    app, block = rota.App("memory://"), atomic(site)  # Like a decorator, one object opens both blocks.

    def flow(opens_block: bool) -> str:
        with block if opens_block else nullcontext():
            return rota.current_job().step("step", lambda: "ran")

    async def aflow(opens_block: bool) -> str:
        return await sync_to_async(flow)(opens_block)

    task: Any = app.task(keep_done=60)(aflow if is_async else flow)
    accepted, refused = task.enqueue(False), task.enqueue(True)
    with block:
        if run == "arun":
            async_to_sync(app.arun)(burst=True)
        else:
            (app.drain if run == "drain" else async_to_sync(app.adrain))(raises=False)
    assert accepted.get(wait=0) == "ran"
    assert_refused(site, refused, "step 'step'")
    app.close()


def test_an_eager_run_inside_a_block_is_accepted_and_the_enclosing_job_is_still_checked(site: Project) -> None:
    app = rota.App("memory://")
    inner = app.task(name="inner", keep_done=60)(lambda: rota.current_job().step("inner", lambda: "ran"))
    seen = []

    @app.task
    def outer() -> None:
        with atomic(site):
            seen.append(inner.enqueue().get(wait=0))
            rota.current_job().step("outer", write, site, "lost")

    with app.testing(eager=True, raises=False), atomic(site):
        assert_refused(site, outer.enqueue(), "step 'outer'")
    assert seen == ["ran"]


def test_steps_after_a_block_and_on_its_commit_are_accepted(site: Project) -> None:
    @site.app.task
    def flow() -> None:
        job = rota.current_job()
        with atomic(site):
            transaction.on_commit(lambda: job.step("on commit", write, site, "on commit"), using=site.alias)
        job.step("after", write, site, "after")

    flow.enqueue()
    site.drain()
    assert site.notes() == ["after", "on commit"]


@pytest.mark.parametrize("subject", ["sleep 'rest'", "signal 'approved'", "gather 'children'", "step 'a'"])
def test_waits_gather_and_parallel_are_refused_too(site: Project, subject: str) -> None:
    """On SQLite, they would wait for the block's write lock, and the worker could renew no lease meanwhile."""
    child = site.app.task(name="child")(lambda: None)
    has_followed_advice = False

    def flow() -> None:
        job = rota.current_job()
        calls: dict[str, Callable[[], object]] = {
            "sleep 'rest'": lambda: job.sleep("rest", 60),
            "signal 'approved'": lambda: job.receive(rota.Signal("approved", bool), timeout=60),
            "gather 'children'": lambda: job.gather("children", [child.item()]),
            "step 'a'": lambda: job.parallel({"a": lambda: None, "b": lambda: None}),
        }
        if has_followed_advice:
            job.step("write", atomic(site)(write), site, "kept")
            calls[subject]()
        else:
            with atomic(site):
                write(site, "rolled back")
                calls[subject]()

    result = site.app.task(keep_done=600)(flow).enqueue()
    site.drain()
    assert_refused(site, result, subject)
    assert site.notes() == []

    has_followed_advice = True
    site.store.queue("default").redrive([result.id])
    site.drain(advance=True)
    result.get(wait=0)
    assert site.notes() == ["kept"]


@pytest.mark.parametrize("is_separate", [False, True])
def test_a_block_signals_and_cancels_jobs_in_another_queue(make: Callable[..., Project], is_separate: bool) -> None:
    """Contract: Q16."""
    site, paid = make(url="memory://") if is_separate else make(), rota.Signal("paid", bool)

    @site.app.task(name="order")
    def order() -> bool | None:
        return rota.current_job().receive(paid, timeout=60)

    routed = order.using(queue="mails")
    ids = [routed.enqueue().id, routed.enqueue().id]
    with atomic(site):
        ids += [] if is_separate else [routed.enqueue().id, routed.enqueue().id]
        for first, second in zip(ids[::2], ids[1::2], strict=True):
            order.get_result(first).send(paid, True)
            async_to_sync(order.get_result(second).acancel)()
    site.drain()

    assert all(order.get_result(job_id).get(0) for job_id in ids[::2])
    assert not any(map(site.store.get_job, ids[1::2]))


@pytest.mark.parametrize("acks", [False, True])
@pytest.mark.parametrize("has_message", [False, True])
def test_an_inbox_closes_beside_the_jobs_block(site: Project, acks: bool, has_message: bool) -> None:
    """Contract: F19."""
    chat = rota.Inbox("chat", str)

    @site.app.around
    def middleware() -> Iterator[None]:
        with atomic(site):
            write(site, "written")
            yield
            if acks:
                rota.current_job().ack(tx=site.connection)

    agent = site.app.task(lambda: None, name="agent", inbox=chat, keep_done=60)
    with atomic(site):
        result = agent.enqueue()
        assert not has_message or result.send(chat, "unread", key="1")
    site.app.drain(raises=False)

    assert (result.record().state, site.notes()) == (("dead", []) if has_message else ("done", ["written"]))


def test_a_message_for_a_separate_store_waits_for_the_commit(make: Callable[..., Project], tmp_path: Path) -> None:
    """Contract: F19."""
    site, chat = make(url=f"sqlite:///{tmp_path}/jobs.db"), rota.Inbox("chat", str)

    @site.app.task(inbox=chat)
    def agent() -> list[str]:
        return list(iter(lambda: rota.current_job().receive(chat, timeout=0), None))

    with atomic(site):
        result = agent.enqueue()
        result.send(chat, "kept", key="1")
        with atomic(site):
            result.send(chat, "rolled back", key="2")
            transaction.set_rollback(True, using=site.alias)
    site.drain()

    assert result.get(0) == ["kept"]

"""The handles of `app.store` in an `atomic` block. Contract: X4."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.db import transaction
from django.test import TestCase

import rota
from support.wait import WAIT_TIMEOUT

from .project import Project
from .stores import JOINED, STORES, payloads, project_with

with_joined_store = pytest.mark.parametrize("site", JOINED, indirect=True)
with_separate_store = pytest.mark.parametrize("site", ["separate"], indirect=True)
commit_or_roll_back = pytest.mark.parametrize("commits", [True, False], ids=["commit", "rollback"])


@pytest.fixture(params=STORES)
def site(request: pytest.FixtureRequest) -> Iterator[Project]:
    with project_with(request.param, request) as site:
        yield site


@contextmanager
def block(site: Project, commits: bool = True) -> Iterator[None]:
    with transaction.atomic(using=site.alias):
        yield
        if not commits:
            transaction.set_rollback(True, using=site.alias)


def leased_event(site: Project) -> tuple[Any, Any]:
    events = site.store.transport("orders")
    events.publish("order", "created")
    return events, events.claim()


@commit_or_roll_back
def test_async_calls_follow_the_block(site: Project, commits: bool) -> None:
    store = site.store.as_async()
    site.store.transport("orders").publish("order", "created")

    async def view() -> Any:
        events = store.transport("orders")
        await events.publish("order", "paid")
        await events.ack(lease)
        await store.schedules.put("report", "@daily", rota.JobSpec(1))
        return await store.queue("raw").start_batch([1], then=rota.JobSpec(2))

    lease = asyncio.run(store.transport("orders").claim())
    with block(site, commits):
        batch = async_to_sync(view)()

    assert payloads(site, "orders") == (["paid"] if commits else ["created"])
    assert len(site.store.schedules.list()) == len(site.store.batches()) == commits
    if commits:
        assert asyncio.run(batch.stats()).total == 1


@commit_or_roll_back
def test_schedule_changes_follow_the_block(site: Project, commits: bool) -> None:
    schedules = site.store.schedules
    for name in ("paused", "resumed", "deleted", "run"):
        schedules.put(name, "@daily", rota.JobSpec(name))
    schedules.pause("resumed")
    before = schedules.list()
    with block(site, commits):
        answers = [schedules.pause("paused"), schedules.resume("resumed"), schedules.delete("deleted")]
        absent, job_id = schedules.run_now("absent"), schedules.run_now("run")
    if commits:
        assert all(answers)
        assert not absent
        assert {each.name: each.paused for each in schedules.list()} == {"paused": True, "resumed": False, "run": False}
        assert site.store.get_job(job_id).payload == "run"
    else:
        assert (schedules.list(), payloads(site, "default")) == (before, [])


@commit_or_roll_back
@pytest.mark.parametrize("write", ["publish", "task"])
@pytest.mark.parametrize("in_batch", [False, True], ids=["ack", "ack_batch"])
def test_an_ack_follows_an_earlier_write(site: Project, write: str, in_batch: bool, commits: bool) -> None:
    events, lease = leased_event(site)
    with block(site, commits):
        events.publish("other", "billed") if write == "publish" else site.app.by_name("bill").enqueue()
        answer = events.ack_batch([lease]) if in_batch else events.ack(lease)
        assert site.store.queue("orders").stats().processing == 1
    assert ("created" in payloads(site, "orders")) != commits
    if commits:
        assert answer == 1


def test_an_ack_is_immediate_unless_the_block_has_a_write(site: Project) -> None:
    queue = site.store.queue("raw")
    with block(site):
        queue.enqueue("at most once")
    job = queue.claim_one()
    with block(site, commits=False):
        assert job.ack() is True
    assert payloads(site, "raw") == []


@with_separate_store
def test_a_write_that_was_rolled_back_does_not_hold_up_an_ack(site: Project) -> None:
    events, lease = leased_event(site)
    with block(site, commits=False):
        with block(site, commits=False):
            events.publish("order", "billed")
        transaction.on_commit(lambda: None, using=site.alias)
        transaction.on_commit(lambda: None, using=site.alias)
        assert events.ack(lease) is True
    assert payloads(site, "orders") == []


@pytest.mark.parametrize("site", ["separate", JOINED[1]], indirect=True)
def test_other_settlements_and_pauses_are_immediate(site: Project) -> None:
    queue = site.store.queue("raw")
    queue.enqueue_many(["fails", "retries", "returns"])
    with block(site, commits=False):
        queue.enqueue("follow-up")
        failed, retried, released = queue.claim_batch(n=3)
        answers = [failed.heartbeat(), failed.fail(), retried.retry(), released.release(), queue.pause()]
        assert all(answer is True for answer in answers)
    assert [job.state for job in queue.jobs()] == ["dead", "pending", "pending"]
    assert queue.stats().paused


@with_joined_store
@pytest.mark.parametrize("how", ["ack", "ack_batch", "ack_batch by ID"])
def test_an_ack_that_has_lost_its_lease_rolls_the_block_back(site: Project, how: str) -> None:
    queue = site.store.queue("raw")
    queue.enqueue("first")
    job = queue.claim_one("slow")
    site.clock.advance(3600)
    assert queue.claim_one("other")
    with block(site):
        queue.enqueue("successor")
        if how == "ack":
            assert job.ack() is False
        else:
            assert queue.ack_batch([job if how == "ack_batch" else job.id], "slow") == 0
    assert payloads(site, "raw") == ["first"]


def test_a_purge_is_refused_after_a_write(site: Project) -> None:
    queue = site.store.queue("raw")
    queue.enqueue("old")
    with block(site):
        assert queue.purge() == 1
        queue.enqueue("new")
        with pytest.raises(rota.TransactionError, match="purge first"):
            queue.purge()
    assert payloads(site, "raw") == ["new"]
    assert queue.purge() == 1


@with_joined_store
def test_a_batch_can_be_cancelled_in_the_block_that_started_it(site: Project) -> None:
    with block(site):
        site.store.queue("raw").start_batch([1, 2], then=rota.JobSpec(3)).cancel()
    assert payloads(site, "raw") == []


def test_cancel_spares_a_dead_letter(site: Project) -> None:
    queue = site.store.queue("raw")
    job_id = queue.enqueue("dead")
    queue.claim_one().fail()
    with block(site):
        answer = queue.cancel(job_id)
    assert not answer
    assert queue.get_job(job_id).state == "dead"


@commit_or_roll_back
@pytest.mark.parametrize("method", ["cancel", "request_cancel"])
def test_a_workflows_children_are_cancelled_at_the_commit(site: Project, method: str, commits: bool) -> None:
    child = site.app.task(lambda: None, name="child", queue="mails")

    @site.app.task
    def parent() -> None:
        rota.current_job().gather("children", [child.using(delay=600).item()])

    result = parent.enqueue()
    site.drain()
    with block(site, commits):
        getattr(site.store.queue(), method)(result.id)
        assert site.store.queue("mails").stats().pending == 1
    assert site.store.queue("mails").stats().pending == (not commits)


@pytest.mark.parametrize("site", ["testing", JOINED[1], "separate"], indirect=True)
def test_a_notification_waits_for_the_commit(site: Project) -> None:
    listener = site.store.listen("news", timeout=WAIT_TIMEOUT)
    for commits in (False, True):
        with block(site, commits):
            site.store.notify("news", f"commits: {commits}")
    assert next(listener) == "commits: True"
    listener.close()


@with_separate_store
def test_a_postponed_id_works_after_the_commit(site: Project) -> None:
    queue, task = site.store.queue(), site.app.task(lambda: None, name="note")
    with block(site):
        job_id = queue.enqueue("report", unique_key="report")
        others = queue.enqueue_many([rota.JobSpec(key, unique_key=key) for key in "ab"])
        with pytest.raises(RuntimeError, match="has not committed"):
            queue.get_job(job_id)
    assert (int(job_id), f"{job_id:03}", str(job_id), list(others), len(others)) == (1, "001", "1", [2, 3], 2)
    assert job_id < others[0]
    assert queue.get_job(job_id).payload == site.store.get_job(job_id).payload == "report"
    assert task.get_result(job_id).id == 1
    assert [job.id for job in queue.jobs(after=job_id)] == others
    assert queue.purge(ids=others) == 2
    assert queue.cancel(job_id)


@with_separate_store
def test_a_postponed_call_is_checked_and_encoded_at_once(site: Project) -> None:
    queue, payload = site.store.queue("raw"), {"state": "paid"}
    with block(site):
        queue.enqueue(payload)
        payload["state"] = "changed"
        with pytest.raises(rota.PayloadError):
            queue.enqueue(object())
        with site.store.transaction(), pytest.raises(rota.TransactionError, match="tx="):
            queue.enqueue("bypasses the store's transaction")
    assert payloads(site, "raw") == [{"state": "paid"}]


def test_a_store_transaction_survives_the_rollback(site: Project) -> None:
    with block(site, commits=False), site.store.transaction() as tx:
        site.store.queue("raw").enqueue("audit", tx=tx)
    assert payloads(site, "raw") == ["audit"]


def test_manual_transactions_count_only_inside_a_block(site: Project) -> None:
    queue = site.store.queue("raw")
    transaction.set_autocommit(False, using=site.alias)
    try:
        queue.enqueue("immediate")
        assert payloads(site, "raw") == ["immediate"]
    finally:
        transaction.rollback(using=site.alias)
        transaction.set_autocommit(True, using=site.alias)


@pytest.mark.parametrize("site", JOINED[:2], indirect=True)
def test_an_earlier_manual_transaction_does_not_hold_up_an_ack(site: Project) -> None:
    queue = site.store.queue("raw")
    transaction.set_autocommit(False, using=site.alias)
    try:
        with block(site):
            queue.enqueue("at most once")
        transaction.commit(using=site.alias)
        with block(site, commits=False):
            assert queue.claim_one().ack()
    finally:
        transaction.rollback(using=site.alias)
        transaction.set_autocommit(True, using=site.alias)
    assert payloads(site, "raw") == []


@pytest.mark.parametrize("site", ["testing", "separate"], indirect=True)
def test_the_blocks_of_a_test_case_do_not_count(site: Project) -> None:
    class Case(TestCase):
        databases = frozenset({site.alias})

    atomics = Case._enter_atomics()
    try:
        events, lease = leased_event(site)
        with block(site):
            events.publish("order", "billed")
        with block(site, commits=False):
            assert events.ack(lease) is True
            events.publish("order", "refunded")
        assert payloads(site, "orders") == ["billed"]
    finally:
        Case._rollback_atomics(atomics)


@with_separate_store
def test_an_async_call_does_not_wait_for_djangos_thread(site: Project) -> None:
    events, published = site.store.as_async().transport("orders"), threading.Event()

    async def main() -> bool:
        query = asyncio.ensure_future(sync_to_async(published.wait)(WAIT_TIMEOUT))
        await asyncio.sleep(0)
        await events.publish("order", "paid")
        published.set()
        return bool(await query)

    assert asyncio.run(main())


@with_separate_store
@pytest.mark.parametrize("caller", ["asyncio.run in a sync view", "task that outlives its view"])
def test_another_threads_block_does_not_break_an_async_call(site: Project, caller: str) -> None:
    events = site.store.as_async().transport("orders")

    async def publish(ready: asyncio.Event | None = None) -> None:
        if ready:
            await ready.wait()
        await asyncio.wait_for(events.publish("order", "paid"), WAIT_TIMEOUT)

    async def serve() -> None:
        ready, background = asyncio.Event(), []

        async def view() -> None:
            background.append(asyncio.create_task(publish(ready)))

        async with ThreadSensitiveContext():
            if caller == "asyncio.run in a sync view":
                await sync_to_async(lambda: asyncio.run(publish()))()
            else:
                await sync_to_async(async_to_sync(view))()
                ready.set()
                await background[0]

    with block(site, commits=False), ThreadPoolExecutor(1) as server:
        server.submit(asyncio.run, serve()).result()
    assert payloads(site, "orders") == ["paid"]

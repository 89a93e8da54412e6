"""A call that names what its `atomic` block has changed sees the change, or refuses. Contract: X4."""

from __future__ import annotations

import asyncio
import copy
import json
import pickle
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.handlers.base import BaseHandler
from django.db import connections, transaction
from django.http import JsonResponse
from django.test import TestCase

import rota
from rota.contrib.django.framework import TaskResultDoesNotExist
from rota.utils.django import django_internals
from support.wait import WAIT_TIMEOUT

from .project import Project, database_settings, project
from .stores import JOINED, STORES, payloads, project_with

with_joined_store = pytest.mark.parametrize("site", JOINED, indirect=True)
with_database_store = pytest.mark.parametrize("site", JOINED[:2], indirect=True)
with_separate_store = pytest.mark.parametrize("site", ["separate"], indirect=True)
APPROVAL = rota.Signal("approval", bool)


@pytest.fixture(params=STORES)
def site(request: pytest.FixtureRequest) -> Iterator[Project]:
    with project_with(request.param, request) as site:
        yield site


def atomic(site: Project) -> Any:
    return transaction.atomic(using=site.alias)


def refused() -> AbstractContextManager[Any]:
    return pytest.raises(rota.TransactionError, match="would miss the open transaction's uncommitted change")


def set_reminder(queue: rota.Queue, day: str, tx: object = None) -> None:
    if old := queue.find_key("order"):
        queue.cancel(old)
    queue.enqueue(day, unique_key="order", tx=tx)


@with_joined_store
def test_a_job_replaced_twice_has_the_second_value(site: Project) -> None:
    queue = site.store.queue("raw")
    set_reminder(queue, "monday")
    with atomic(site):
        set_reminder(queue, "tuesday")
        set_reminder(queue, "friday")
    assert payloads(site, "raw") == ["friday"]


@with_database_store
def test_a_write_with_the_blocks_own_connection_is_seen(site: Project) -> None:
    queue = site.store.queue("raw")
    with atomic(site):
        set_reminder(queue, "tuesday", site.connection)
        set_reminder(queue, "friday", site.connection)
        result = site.app.by_name("note").using(tx=site.connection).enqueue()
        assert site.store.queue().get_job(result.id)
    assert payloads(site, "raw") == ["friday"]


@pytest.mark.parametrize("site", ["testing"], indirect=True)
def test_a_test_case_sees_the_writes_of_its_block(site: Project) -> None:
    class Case(TestCase):
        databases = frozenset({site.alias})

    queue, atomics = site.store.queue("raw"), Case._enter_atomics()
    try:
        for days in ("monday", "tuesday"), ("thursday", "friday"):
            with atomic(site):
                for day in days:
                    set_reminder(queue, day)
            assert payloads(site, "raw") == [days[-1]]
        assert queue.purge() == 1
    finally:
        Case._rollback_atomics(atomics)


@with_joined_store
@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("how", ["enqueue", "task", "batch", "replace", "schedule"])
def test_a_changed_job_can_be_changed_again(site: Project, how: str, commits: bool) -> None:
    store, queue = site.store, site.store.queue()
    job = rota.JobSpec("job", delay=600)
    store.schedules.put("report", "@daily", rota.JobSpec("job"))
    if how == "replace":
        queue.enqueue("old", unique_key="key", delay=600)
    before = queue.jobs()
    with atomic(site):
        {
            "enqueue": lambda: queue.enqueue_many([job]),
            "task": lambda: site.app.by_name("note").using(delay=600).enqueue(),
            "batch": lambda: queue.start_batch([job], then=rota.JobSpec("callback")),
            "replace": lambda: queue.enqueue("job", unique_key="key", on_conflict="replace", delay=600),
            "schedule": lambda: store.schedules.run_now("report"),
        }[how]()
        (new,) = queue.jobs()
        if how != "replace":
            with refused():
                store.get_job(new.id)
        assert queue.run_now(new.id) or how == "schedule"
        assert queue.update([new.id], priority=9, dry_run=True).ids == [new.id]
        assert queue.update([new.id], payload="edited").ids == [new.id]
        assert async_to_sync(store.as_async().queue().update)(where=rota.JobFilter(), priority=5).ids == [new.id]
        transaction.set_rollback(not commits, using=site.alias)
    if commits:
        assert [(job.payload, job.priority) for job in queue.peek()] == [("edited", 5)]
    else:
        assert queue.jobs() == before


@with_joined_store
def test_a_moved_job_is_seen_in_its_new_queue(site: Project) -> None:
    store, queue = site.store, site.store.queue("raw")
    job_id = queue.enqueue("old")
    with atomic(site):
        queue.enqueue("new")
        queue.update(where=rota.JobFilter(), move_to="other")
        assert (payloads(site, "raw"), payloads(site, "other")) == ([], ["old", "new"])
        with refused():
            store.get_job(job_id)


BY_ID: dict[str, Callable[[rota.Queue, int], object]] = {
    "get_job": lambda queue, job_id: queue.get_job(job_id),
    "result": lambda queue, job_id: queue.result(job_id),
    "watch": lambda queue, job_id: next(queue.watch(job_id)),
    "steps": lambda queue, job_id: queue.steps(job_id),
    "explain": lambda queue, job_id: queue.explain(job_id),
    "run_now": lambda queue, job_id: queue.run_now(job_id),
    "update": lambda queue, job_id: queue.update([job_id], priority=1),
    "update where": lambda queue, _: queue.update(where=rota.JobFilter(), priority=1),
    "find_key": lambda queue, _: queue.find_key("key"),
    "jobs by key": lambda queue, _: queue.jobs(where=rota.JobFilter(key="key")),
    "jobs by group": lambda queue, _: queue.jobs(group="acme"),
}


@with_separate_store
@pytest.mark.parametrize("change", ["cancel", "request_cancel", "result", "replace", "ack", "batch"])
def test_a_separate_store_refuses_to_show_a_changed_job(site: Project, change: str) -> None:
    queue = site.store.queue()
    item = site.app.by_name("note").using(unique_key="key", group="acme").item()
    batch = site.app.start_batch([item], then=rota.JobSpec("callback"))
    batch, job_id = site.store.batch(batch.id), queue.find_key("key")
    claimed, result = queue.claim_one() if change == "ack" else None, site.app.by_name("note").get_result(job_id)
    with atomic(site):
        site.store.queue("audit").enqueue("entry")
        {
            "cancel": lambda: queue.cancel(job_id),
            "request_cancel": lambda: queue.request_cancel(job_id),
            "result": result.cancel,
            "replace": lambda: queue.enqueue("new", unique_key="key", on_conflict="replace"),
            "ack": lambda: claimed.ack(),
            "batch": batch.cancel,
        }[change]()
        for call in BY_ID.values():
            with refused():
                call(queue, job_id)
        for read in result.record, async_to_sync(result.arecord), lambda: site.store.get_job(job_id):
            with refused():
                read()
        assert len(queue.jobs()) == len(site.store.search("key")) == 1
        assert (queue.find_key("other"), queue.jobs(group="initech"), queue.get_job(999)) == (None, [], None)
        transaction.set_rollback(True, using=site.alias)


@with_separate_store
def test_a_replacement_does_not_hide_the_keys_earlier_holder(site: Project) -> None:
    queue = site.store.queue("raw")
    running = queue.enqueue("old", unique_key="key", on_conflict="replace")
    queue.claim_one()
    with atomic(site):
        queue.enqueue("new", unique_key="key", on_conflict="replace")
        assert queue.get_job(running).payload == "old"


@with_separate_store
def test_an_async_read_does_not_wait_for_a_block_that_has_no_writes(site: Project) -> None:
    queue, has_read = site.store.as_async().queue("raw"), threading.Event()

    async def view() -> bool:
        query = asyncio.ensure_future(sync_to_async(has_read.wait)(WAIT_TIMEOUT))
        await asyncio.sleep(0)
        await queue.find_key("key")
        has_read.set()
        return bool(await query)

    with atomic(site):
        assert async_to_sync(view)()


@with_joined_store
def test_a_result_shows_the_blocks_change_to_its_committed_job(site: Project) -> None:
    task = site.app.task(lambda: None, name="note")
    result = task.enqueue()
    with atomic(site):
        assert task.enqueue().record() is None
        assert result.record()
        result.cancel()
        assert result.record() is async_to_sync(result.arecord)() is None


@pytest.mark.parametrize("sender", ["queue", "result"])
def test_a_view_can_signal_a_workflow_and_then_show_it(
    site: Project, sender: str, request: pytest.FixtureRequest
) -> None:
    @site.app.task
    def order() -> bool:
        return rota.current_job().receive(APPROVAL, timeout=3600)

    queue, result = site.store.queue(), order.enqueue()
    site.drain()

    def show() -> object:
        with pytest.raises(TimeoutError):
            queue.result(result.id)
        steps = async_to_sync(site.store.as_async().queue().steps)(result.id)
        return [(step.state, step.value) for step in steps], queue.explain(result.id).claimable

    before = show()
    with atomic(site):
        result.send(APPROVAL, True) if sender == "result" else queue.signal(result.id, "approval", True)
        inside = show()
        with refused():
            queue.end_wait(result.id, "approval")
    assert before != show()
    assert inside == (before if request.node.callspec.params["site"] == "separate" else show())


@with_joined_store
def test_an_explanation_sees_the_blocks_changes_to_a_group(site: Project) -> None:
    queue = site.store.queue("raw", max_running_per_group=1)
    first, second = queue.enqueue_many([rota.JobSpec(1, group="acme"), rota.JobSpec(2, group="acme")])
    with atomic(site):
        queue.cancel(first)
        third = queue.enqueue(3, group="acme")

        def explain() -> object:
            return [queue.explain(job_id).kind for job_id in (first, second, third)], queue.explain(group="acme").kind

        inside = explain()
    assert inside == explain()


@with_joined_store
def test_a_redrive_does_not_overtake_an_update(site: Project) -> None:
    queue = site.store.queue("raw")
    job_id = queue.enqueue("broken")
    queue.claim_one().fail()
    with atomic(site):
        queue.enqueue("audit")
        queue.update(where=rota.JobFilter(state="dead"), payload="repaired")
        with refused():
            queue.redrive([job_id])


@with_joined_store
def test_an_enqueue_does_not_overtake_the_cancellation_that_frees_its_key(site: Project) -> None:
    queue = site.store.queue("raw")
    batch = queue.start_batch([rota.JobSpec("old", unique_key="key")], then=rota.JobSpec("callback"))
    with atomic(site):
        queue.enqueue("audit")
        batch.cancel()
        queue.enqueue("other", unique_key="other")
        with refused():
            queue.enqueue("new", unique_key="key")
        with refused():
            site.app.by_name("note").using(queue="raw", unique_key="key").enqueue()


@with_joined_store
def test_a_batch_ack_is_remembered_beside_a_waiting_write(site: Project) -> None:
    queue = site.store.queue("raw")
    result = site.app.by_name("note").using(queue="raw").enqueue()
    claimed = queue.claim_batch(n=1)
    batch = site.store.queue("other").start_batch([1], then=rota.JobSpec("callback"))
    with atomic(site):
        queue.enqueue("audit")
        batch.cancel()
        assert queue.ack_batch(claimed) == 1
        record = result.record()
        assert record is None or record.state == "done"


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_view_can_show_other_jobs_after_marking_its_block_for_rollback(site: Project, is_nested: bool) -> None:
    queue = site.store.queue("raw")
    old = queue.enqueue("old")
    with atomic(site) if is_nested else nullcontext(), atomic(site):
        queue.enqueue("new")
        transaction.set_rollback(True, using=site.alias)
        assert [job.id for job in queue.jobs()] == [queue.get_job(old).id]


@with_database_store
def test_a_nested_rollback_does_not_hide_the_outer_blocks_writes(site: Project) -> None:
    queue = site.store.queue("raw")
    with atomic(site):
        job_id = queue.enqueue("kept")
        with atomic(site):
            transaction.set_rollback(True, using=site.alias)
            with pytest.raises(rota.TransactionAborted):
                queue.get_job(job_id)
        assert queue.get_job(job_id)


@with_database_store
def test_a_schedule_that_runs_on_the_blocks_own_connection_is_remembered(site: Project) -> None:
    store = site.store
    store.schedules.put("report", "@daily", rota.JobSpec(1, queue="reports", group="acme"))
    with atomic(site):
        job_id = store.schedules.run_now("report", tx=site.connection)
        assert store.queue("reports").get_job(job_id)
        for call in lambda: store.get_job(job_id), lambda: store.erase_group("acme"):
            with refused():
                call()


@with_joined_store
def test_a_new_batch_is_not_reported_as_missing(site: Project) -> None:
    store, callback = site.store, rota.JobSpec("callback")
    old = store.queue().start_batch([1], then=callback)
    with atomic(site):
        item = site.app.by_name("note").item()
        new = store.queue().start_batch([1], then=callback), site.app.start_batch([item], then=callback)
        for batch in new:
            with refused():
                store.batch(batch.id)
        assert store.batch(old.id)
        assert store.batch(999) is None
    assert all(store.batch(batch.id) for batch in new)


@pytest.mark.parametrize("what", ["job", "task", "event", "schedule", "callback"])
def test_erasing_a_group_with_something_new_is_refused(site: Project, what: str) -> None:
    store, item = site.store, rota.JobSpec(1, group="acme")
    with atomic(site):
        {
            "job": lambda: store.queue().enqueue_many([item]),
            "task": lambda: site.app.by_name("note").using(group="acme").enqueue(),
            "event": lambda: store.transport().publish("acme", 1),
            "schedule": lambda: store.schedules.put("report", "@daily", item),
            "callback": lambda: store.queue().start_batch([1], then=item),
        }[what]()
        with refused():
            store.erase_group("acme")


@with_separate_store
def test_only_the_changed_queue_refuses_a_purge(site: Project) -> None:
    store = site.store
    store.queue("other").enqueue("old")
    store.schedules.put("report", "@daily", rota.JobSpec(1, queue="reports", unique_key="key"))
    with atomic(site):
        store.schedules.run_now("report")
        assert store.queue("other").purge() == 1
        for call in store.queue("reports").purge, lambda: store.queue("reports").find_key("key"):
            with refused():
                call()
        with refused():
            store.schedules.next("report")


@with_separate_store
def test_an_uncommitted_django_task_has_no_result(site: Project) -> None:
    with atomic(site):
        result = site.jobs.add.enqueue(1)
        with pytest.raises(TaskResultDoesNotExist):
            site.backend.get_result(result.id)
    assert site.backend.get_result(result.id).args == [1]


@pytest.fixture
def other_database(tmp_path: Path) -> Iterator[str]:
    """The alias of a database without jobs, which precedes the project's in `DATABASES` if it is requested first."""
    settings = {"default": {}, "other": database_settings(f"sqlite:///{tmp_path}/other.db")}
    connections.settings["other"] = connections.configure_settings(settings)["other"]
    yield "other"
    connections["other"].close()
    del connections["other"], connections.settings["other"]


@with_joined_store
def test_each_of_several_databases_has_its_own_writes(other_database: str, site: Project) -> None:
    queue = site.store.queue("raw")
    with transaction.atomic(using=other_database):
        waiting = queue.enqueue("waiting")
        with atomic(site):
            joined = queue.enqueue("joined")
            task = site.app.by_name("note").enqueue()
            assert queue.get_job(joined).payload == "joined"
            assert site.store.queue().get_job(task.id)
            with refused():
                queue.get_job(waiting)
        assert payloads(site, "raw") == ["joined"]
        with refused():
            queue.purge()
    assert [job.id for job in queue.jobs()] == [waiting, joined]


# IDs


def test_a_view_can_return_an_id_under_atomic_requests(site: Project) -> None:
    site.connection.settings_dict["ATOMIC_REQUESTS"] = True
    view = BaseHandler().make_view_atomic(lambda: JsonResponse({"id": site.store.queue().enqueue("export")}))
    assert site.store.get_job(json.loads(view().content)["id"]).payload == "export"


def test_ids_are_integers_at_once(site: Project) -> None:
    queue, events = site.store.queue("raw"), site.store.transport("events")
    with atomic(site):
        ids = [queue.enqueue(0), *queue.enqueue_many([1, 2]), events.publish("group", 3)]
        ids += events.publish_many([("group", 4), ("group", 5)])
        ids.append(async_to_sync(site.store.as_async().queue("raw").enqueue)(6))
        text = json.dumps(ids)
        assert queue.enqueue_many([]) == []
    assert [site.store.get_job(job_id).payload for job_id in json.loads(text)] == list(range(7))


@with_separate_store
def test_an_id_that_must_be_a_proxy_says_how_to_convert_it(site: Project) -> None:
    queue = site.store.queue("raw")
    holder = queue.enqueue("holder", unique_key="key")
    with atomic(site):
        plain, duplicate = queue.enqueue_many(["plain", rota.JobSpec("again", unique_key="key")])
        assert (type(plain), repr(duplicate)) == (int, "<postponed>")
    with pytest.raises(TypeError, match=r"PostponedId \(convert it with int\(\) after the commit\) is not JSON"):
        json.dumps(duplicate)
    copies = int(duplicate), pickle.loads(pickle.dumps(duplicate)), copy.deepcopy(duplicate)
    assert json.dumps(copies) == json.dumps([holder] * 3)


@with_separate_store
@pytest.mark.parametrize("first", ["task", "batch", "schedule", "new schedule"])
def test_a_job_stays_behind_one_that_has_no_id_yet(site: Project, first: str) -> None:
    store, queue = site.store, site.store.queue()
    store.schedules.put("report", "@daily", rota.JobSpec(1))
    with atomic(site):
        if first == "new schedule":
            store.schedules.put("report", "@daily", rota.JobSpec(2))
        {
            "task": site.app.by_name("note").enqueue,
            "batch": lambda: queue.start_batch([1], then=rota.JobSpec(2)),
        }.get(first, lambda: store.schedules.run_now("report"))()
        last = queue.enqueue("last")
    assert [job.id == last for job in queue.jobs()] == [False, True]


def test_a_separate_store_in_djangos_own_file_does_not_wait_for_the_blocks_lock(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/project.db"
    with project(url, url=url) as site:
        queue = site.store.queue("raw")
        with atomic(site):
            site.execute("CREATE TABLE notes (text)")
            job_id = queue.enqueue("job")
        assert queue.get_job(job_id).payload == "job"


# Savepoints


def test_restarting_the_savepoint_counter_loses_no_job(site: Project) -> None:
    queue = site.store.queue("raw")
    with atomic(site):
        site.connection.savepoint()
        queue.enqueue("kept")
        transaction.clean_savepoints(using=site.alias)
        savepoint = site.connection.savepoint()
        queue.enqueue("undone")
        transaction.savepoint_rollback(savepoint, using=site.alias)
    assert payloads(site, "raw") == ["kept"]


def test_a_rollback_does_not_examine_every_earlier_write(site: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    queue, count = site.store.queue("raw"), Mock(wraps=django_internals.count_savepoints)
    with atomic(site):
        for number in range(20):
            queue.enqueue(number)
        with monkeypatch.context() as patch, atomic(site):
            patch.setattr(django_internals, "count_savepoints", count)
            transaction.set_rollback(True, using=site.alias)
    assert count.call_count <= 1
    assert len(queue.jobs()) == 20


def test_a_cancellation_that_is_rolled_back_spares_the_children(site: Project) -> None:
    child = site.app.task(lambda: None, name="child", queue="mails")

    @site.app.task
    def parent() -> None:
        rota.current_job().gather("children", [child.using(delay=600).item()])

    result = parent.enqueue()
    site.drain()
    with atomic(site):
        savepoint = site.connection.savepoint()
        result.cancel()
        transaction.savepoint_rollback(savepoint, using=site.alias)
    assert site.store.queue("mails").stats().pending == 1

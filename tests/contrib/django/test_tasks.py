"""Enqueueing, running and results, as Django's documentation defines them."""

from __future__ import annotations

import asyncio
import copy
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import ANY

import django
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import models, transaction
from django.utils.safestring import mark_safe

import rota

from .project import Project, framework, override_settings

READY, RUNNING = framework.TaskResultStatus.READY, framework.TaskResultStatus.RUNNING
FAILED, SUCCESSFUL = framework.TaskResultStatus.FAILED, framework.TaskResultStatus.SUCCESSFUL
NAMES = {getattr(framework.signals, f"task_{name}"): name for name in ("enqueued", "started", "finished")}
EPOCH = datetime.fromtimestamp(1_700_000_000, UTC)


class Size(models.IntegerChoices):
    LARGE = 3


def test_a_task_runs_and_its_result_is_read(site: Project) -> None:
    result = site.jobs.add.enqueue(2, b=5)
    assert (result.status, result.args, result.kwargs, result.attempts) == (READY, [2], {"b": 5}, 0)
    assert result.task == site.jobs.add
    assert len(result.id) < 64
    loaded = site.jobs.add.get_result(result.id)
    assert loaded == result
    assert (loaded.enqueued_at, loaded.started_at, loaded.finished_at, loaded.worker_ids) == (EPOCH, None, None, [])
    with pytest.raises(ValueError, match="not finished"):
        _ = loaded.return_value
    site.clock.advance(10)
    assert site.drain() == 1
    assert site.jobs.calls == [(2, 5)]
    result.refresh()
    assert (result.status, result.return_value, result.is_finished) == (SUCCESSFUL, 7, True)
    after = EPOCH + timedelta(seconds=10)
    assert (result.enqueued_at, result.started_at, result.last_attempted_at) == (EPOCH, after, after)
    assert (result.finished_at, result.worker_ids, result.attempts, result.errors) == (after, [ANY], 1, [])


def test_a_claimed_task_has_the_status_running(site: Project) -> None:
    result = site.jobs.add.enqueue(1)
    job = site.store.queue("default").claim_one("other")
    assert job is not None
    result.refresh()
    assert (result.status, result.worker_ids, result.started_at) == (RUNNING, ["other"], EPOCH)
    assert result.finished_at is None


def test_an_async_task_runs_on_a_loop(site: Project) -> None:
    result = site.jobs.aadd.enqueue(2, 3)
    context = site.jobs.aget_attempt.enqueue()
    assert site.drain() == 2
    assert site.jobs.aadd.get_result(result.id).return_value == {"sum": 5, "loop": True}
    assert site.jobs.aget_attempt.get_result(context.id).return_value == 1


def test_tasks_are_drained_from_async_code(site: Project) -> None:
    """This must not deadlock when the worker occupies Django's `sync_to_async` thread."""

    async def program() -> list[int]:
        counts = []
        for drain in (sync_to_async(site.app.drain), site.app.adrain):
            await site.jobs.aadd.aenqueue(2, 3)
            await site.jobs.add.aenqueue(1)
            counts.append(await drain())
        return counts

    assert async_to_sync(program)() == [2, 2]
    assert site.jobs.calls == [(2, 3), (1, 0)] * 2


def test_async_api(site: Project) -> None:
    async def program() -> Any:
        result = await site.jobs.add.aenqueue(1, b=1)
        loaded = await site.jobs.add.aget_result(result.id)
        await result.arefresh()
        return loaded

    loaded = asyncio.run(program())
    assert loaded.status == READY
    assert site.drain() == 1
    assert site.jobs.add.get_result(loaded.id).return_value == 2


def test_the_context_is_passed(site: Project) -> None:
    result = site.jobs.describe_context.enqueue("hello")
    assert site.drain() == 1
    result.refresh()
    assert result.return_value == [1, result.id, "RUNNING", 0, "hello"]
    (seen,) = site.jobs.calls
    assert (seen.worker_ids, seen.started_at, seen.task) == ([ANY], EPOCH, site.jobs.describe_context)


def test_feature_flags(make: Callable[..., Project]) -> None:
    backend = make().backend
    assert (backend.supports_defer, backend.supports_async_task, backend.supports_priority) == (True, True, True)
    assert backend.supports_get_result
    assert list(backend.check()) != []  # the test's settings have no INSTALLED_APPS


def test_without_keep_done_there_are_no_results(make: Callable[..., Project]) -> None:
    site = make(keep_done=0)
    assert not site.backend.supports_get_result
    result = site.jobs.add.enqueue(1)
    assert site.drain() == 1
    with pytest.raises(NotImplementedError):
        result.refresh()
    assert site.jobs.calls == [(1, 0)]


def test_a_result_is_kept_for_keep_done(make: Callable[..., Project]) -> None:
    site = make(keep_done=60)
    result = site.jobs.add.enqueue(1)
    assert site.drain() == 1
    site.clock.advance(59)
    site.store.queue("default").sweep_expired()
    assert site.jobs.add.get_result(result.id).status == SUCCESSFUL
    site.clock.advance(2)
    site.store.queue("default").sweep_expired()
    with pytest.raises(framework.TaskResultDoesNotExist):
        result.refresh()


def test_higher_priority_goes_first(site: Project) -> None:
    for priority in (-100, 0, 100, 7):
        site.jobs.add.using(priority=priority).enqueue(priority)
    assert site.drain() == 4
    assert [a for a, _ in site.jobs.calls] == [100, 7, 0, -100]
    with pytest.raises(framework.InvalidTask, match="priority"):
        site.jobs.add.using(priority=101)


def test_run_after(site: Project) -> None:
    at = EPOCH + timedelta(hours=1)
    later = site.jobs.add.using(run_after=at).enqueue(2)
    soon = site.jobs.add.enqueue(1)
    assert site.drain() == 1
    assert site.jobs.add.get_result(soon.id).status == SUCCESSFUL
    loaded = site.jobs.add.get_result(later.id)
    assert (loaded.status, loaded.task.run_after) == (READY, at)
    assert site.drain(advance=True) == 1
    later.refresh()
    assert (later.status, later.started_at) == (SUCCESSFUL, at)
    with pytest.raises(framework.InvalidTask, match="aware"):
        site.jobs.add.using(run_after=datetime(2030, 1, 1))


def test_without_use_tz_times_are_local(site: Project) -> None:
    with override_settings(USE_TZ=False, TIME_ZONE="America/New_York"):
        result = site.jobs.add.using(run_after=datetime(2023, 11, 14, 18, 13, 20)).enqueue(1)
        # One hour after the clock's epoch, in New York time.
        record = site.store.queue("default").peek(1) or site.store.queue("default").jobs()
        assert record[0].run_at == 1_700_000_000 + 3_600
        assert site.drain(advance=True) == 1
        result.refresh()
        assert result.enqueued_at == datetime(2023, 11, 14, 17, 13, 20)
        assert result.started_at == datetime(2023, 11, 14, 18, 13, 20)
        assert result.task.run_after == datetime(2023, 11, 14, 18, 13, 20)


def test_arguments_are_normalized_to_json(site: Project) -> None:
    site.jobs.add.enqueue(Size.LARGE, b=(1, {Size.LARGE: mark_safe("x")}))
    assert site.drain() == 1
    assert site.jobs.calls == [(3, [1, {"3": "x"}])]
    assert type(site.jobs.calls[0][0]) is int


CIRCULAR: list[Any] = []
CIRCULAR.append(CIRCULAR)


@pytest.mark.parametrize("bad", [object(), {1, 2}, float("nan"), "\ud800", datetime(2030, 1, 1, tzinfo=UTC), CIRCULAR])
def test_non_json_arguments_store_nothing(site: Project, bad: Any) -> None:
    with pytest.raises((TypeError, ValueError, rota.PayloadError)):
        site.jobs.add.enqueue(bad)
    with pytest.raises(rota.PayloadTooLarge):
        site.jobs.add.enqueue("x" * 2_000_000)
    assert site.store.queue("default").stats().pending == 0
    assert site.drain() == 0


def test_queues(site: Project) -> None:
    result = site.jobs.mail.enqueue("ada")
    assert site.store.queue("mails").stats().pending == 1
    assert site.jobs.mail.get_result(result.id).task.queue_name == "mails"
    with pytest.raises(framework.InvalidTask, match="Queue 'other'"):
        site.jobs.mail.using(queue_name="other")


def test_a_result_follows_its_job_to_another_of_the_backends_queues(site: Project) -> None:
    result = site.jobs.add.enqueue(2, 5)
    (job,) = site.store.queue("default").jobs()
    site.store.queue("default").update([job.id], move_to="mails")
    site.drain()
    result.refresh()
    assert result.return_value == 7


@pytest.mark.parametrize("id", ["", "1", "1-", "-x", "x-1", "99999999999999999999-a", "1-wrong", "١-a", None])
def test_an_unknown_id_has_no_result(site: Project, id: Any) -> None:
    site.jobs.add.enqueue(1)
    with pytest.raises(framework.TaskResultDoesNotExist):
        site.backend.get_result(id)


def test_foreign_ids_have_no_result(site: Project) -> None:
    mail, add = site.jobs.mail.enqueue("ada"), site.jobs.add.enqueue(1)
    with pytest.raises(Exception, match="does not match") as caught:
        site.jobs.add.get_result(mail.id)
    assert type(caught.value).__name__ == "TaskResultMismatch"
    # A queue that the backend does not serve, and a job that is not a Django task.
    site.backend.queues = {"default"}
    with pytest.raises(framework.TaskResultDoesNotExist):
        site.backend.get_result(mail.id)
    own = site.store.queue("default").enqueue(1)
    with pytest.raises(framework.TaskResultDoesNotExist):
        site.backend.get_result(f"{own}-{add.id.partition('-')[2]}")
    site.backend.queues = set()
    assert site.backend.get_result(mail.id).status == READY


def test_tasks_must_be_importable(site: Project) -> None:
    original = site.jobs.add
    try:
        site.jobs.add = "something else"
        with pytest.raises(framework.InvalidTask, match="cannot import this task"):
            original.enqueue(1)
    finally:
        site.jobs.add = original
    assert site.store.queue("default").stats().pending == 0


def test_signals(make: Callable[..., Project]) -> None:
    site = make(max_attempts=2)
    received: list[Any] = []

    def receiver(sender: Any, signal: Any, task_result: Any, **kwargs: Any) -> None:
        received.append((NAMES[signal], sender, task_result.task.name, str(task_result.status)))
        if signal is not framework.signals.task_enqueued:
            raise RuntimeError("a receiver's own fault")

    for signal in NAMES:
        signal.connect(receiver)
    try:
        site.jobs.add.enqueue(1, 2)
        site.jobs.arefuse.enqueue("no")
        site.drain(advance=True)
    finally:
        for signal in NAMES:
            signal.disconnect(receiver)
    backend = type(site.backend)
    assert received == [
        ("enqueued", backend, "add", "READY"),
        ("enqueued", backend, "arefuse", "READY"),
        ("started", backend, "add", "RUNNING"),
        ("finished", backend, "add", "SUCCESSFUL"),
        ("started", backend, "arefuse", "RUNNING"),
        ("started", backend, "arefuse", "RUNNING"),
        ("finished", backend, "arefuse", "FAILED"),
    ]
    assert site.jobs.calls == [(1, 2)]


def test_enqueue_is_moved_out_of_a_store_transaction(site: Project) -> None:
    with site.store.transaction(), pytest.raises(rota.TransactionError, match="so move it outside the block"):
        site.jobs.add.enqueue(1)
    site.jobs.add.enqueue(1)
    assert site.drain() == 1


def test_postponed_enqueue_is_refused_before_django_commits(make: Callable[..., Project]) -> None:
    site = make(url="memory://")
    native = site.app.task(name="native")(lambda: None)

    with site.store.transaction() as tx, transaction.atomic(using=site.alias):
        with pytest.raises(rota.TransactionError, match="so move it outside the block"):
            site.jobs.add.enqueue(1)
        with pytest.raises(rota.TransactionError, match="pass tx="):
            native.enqueue()
        native.using(tx=tx).enqueue()
    with transaction.atomic(using=site.alias):
        site.jobs.add.enqueue(1)

    assert site.drain() == 2


def unreliable() -> None:
    raise ConnectionError


def declare(**options: Any) -> Any:
    """Do what `@task(**options)` does, which Django 6.0 refuses by itself."""
    if django.VERSION[:2] != (6, 0):
        return sys.modules[framework.Task.__module__].task(**options)(unreliable)
    fields = {"priority": 0, "queue_name": "default", "backend": "default", "takes_context": False, "run_after": None}
    return framework.task_backends["default"].task_class(func=unreliable, **fields, **options)


def test_a_tasks_own_options_survive_using(site: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    task = declare(max_attempts=3, backoff=0, keep_dead=60)
    monkeypatch.setitem(globals(), "unreliable", task)
    result = task.using(priority=5).enqueue()
    site.drain()
    result.refresh()
    assert (result.status, result.attempts) == (FAILED, 3)
    assert copy.copy(task) == task


@pytest.mark.parametrize(
    ("options", "defaults", "message"),
    [
        ({"max_atempts": 3}, {}, "no option 'max_atempts': choose from max_attempts"),
        ({"timeout": 3}, {}, "no option 'timeout': set it for all tasks"),
        ({"max_attempts": 0}, {}, "max_attempts"),
        ({"backoff": lambda attempt, error: 1}, {}, "backoff in seconds"),
        ({"backoff": 7200}, {}, "up to an hour, got 7200: for a backoff function, set it for all tasks"),
        ({"backoff": 1}, {"backoff": lambda attempt, error: 1}, "remove one of them"),
        ({"keep_done": 60}, {"keep_done": 0}, "turns results off"),
    ],
)
def test_a_bad_option_is_refused_at_import(options: dict[str, Any], defaults: dict[str, Any], message: str) -> None:
    backend = {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": defaults}
    with override_settings(TASKS={"default": backend}), pytest.raises((TypeError, ValueError), match=message):
        declare(**options)

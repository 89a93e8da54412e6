"""Task failures and worker crashes with django.tasks."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest

import rota
from rota.contrib.django import TaskAborted

from .project import Project, framework

READY, FAILED, SUCCESSFUL = (framework.TaskResultStatus[name] for name in ("READY", "FAILED", "SUCCESSFUL"))


@pytest.mark.parametrize("name", ["refuse", "arefuse"])
def test_failures_are_final_by_default(site: Project, name: str) -> None:
    result = getattr(site.jobs, name).enqueue("no such order")
    assert site.drain(advance=True) == 1
    result.refresh()
    assert (result.status, result.attempts, result.worker_ids) == (FAILED, 1, [ANY])
    (error,) = result.errors
    assert error.exception_class_path == "contrib.django.jobs.Refused"
    assert error.exception_class is site.jobs.Refused
    assert error.traceback.startswith("Traceback (most recent call last):\n")
    assert error.traceback.endswith("Refused: no such order\n")
    assert f"in {name}\n" in error.traceback
    assert result.finished_at is not None
    with pytest.raises(ValueError, match="failed"):
        _ = result.return_value
    # It is an ordinary dead letter, so it can be redriven.
    queue = site.store.queue("default")
    (letter,) = queue.dead_letters()
    assert letter.id == int(result.id.partition("-")[0])
    assert letter.last_error == f"contrib.django.jobs.Refused\n{error.traceback}"
    assert "rota/contrib" not in error.traceback.replace("\\", "/")
    queue.redrive([letter.id])
    result.refresh()
    assert (result.status, result.attempts) == (READY, 0)


def test_retries_continue_until_success(make: Callable[..., Project], caplog: pytest.LogCaptureFixture) -> None:
    site = make(max_attempts=5, backoff=2)
    result = site.jobs.refuse_until.enqueue(3)
    seen: list[Any] = []
    with caplog.at_level(logging.WARNING):
        while not result.is_finished:
            site.drain()
            result.refresh()
            seen.append((str(result.status), result.attempts, len(result.errors)))
            site.clock.advance(60)
    assert seen == [("READY", 1, 1), ("READY", 2, 2), ("SUCCESSFUL", 3, 2)]
    assert site.jobs.calls == [1, 2, 3]
    assert result.return_value == "done"
    assert [error.traceback.rpartition(": ")[2] for error in result.errors] == ["attempt 1\n", "attempt 2\n"]
    assert result.started_at < result.last_attempted_at == result.finished_at
    assert result.worker_ids == [ANY] * 3
    # The log names the exception of the task, not the Retry around it.
    failed = [record for record in caplog.records if record.getMessage().startswith("job_failed")]
    assert [vars(record)["error"] for record in failed] == ["Refused"] * 2


def test_a_cancelled_workflow_is_not_reported_as_failed(site: Project) -> None:
    finished: list[Any] = []

    def receiver(task_result: Any, **kwargs: Any) -> None:
        finished.append(task_result.status)

    result = site.jobs.book.enqueue()
    site.drain()
    site.store.queue("default").request_cancel(int(result.id.partition("-")[0]))
    framework.signals.task_finished.connect(receiver)
    site.drain()
    framework.signals.task_finished.disconnect(receiver)
    assert (site.jobs.calls, finished) == (["released"], [])


def test_attempts_run_out(make: Callable[..., Project]) -> None:
    site = make(max_attempts=4)
    result = site.jobs.refuse.enqueue("never")
    assert site.drain(advance=True) == 4
    result.refresh()
    assert (result.status, result.attempts, len(result.errors)) == (FAILED, 4, 4)
    assert result.worker_ids == [ANY] * 4
    assert result.started_at == result.enqueued_at < result.last_attempted_at
    assert {error.exception_class_path for error in result.errors} == {"contrib.django.jobs.Refused"}


def test_a_crash_on_the_last_attempt_fails_the_task(site: Project) -> None:
    result = site.jobs.add.enqueue(1)
    assert site.store.queue("default").claim_one("crashes", visibility=30) is not None
    site.clock.advance(31)
    assert site.drain() == 0
    result.refresh()
    assert (result.status, result.worker_ids, site.jobs.calls) == (FAILED, ["crashes"], [])
    (error,) = result.errors
    assert (error.exception_class, error.traceback) == (TaskAborted, "max attempts exceeded")


def test_a_crash_is_retried_if_attempts_remain(make: Callable[..., Project]) -> None:
    site = make(max_attempts=3)
    result = site.jobs.refuse_until.enqueue(3)
    assert site.store.queue("default").claim_one("crashes", visibility=30) is not None
    site.clock.advance(31)
    assert site.drain(advance=True) == 2
    result.refresh()
    assert (result.status, result.worker_ids) == (SUCCESSFUL, ["unknown", ANY, ANY])


@pytest.mark.parametrize(
    ("what", "kind"), [("object", "TypeError"), ("nan", "ValueError"), ("long", "PayloadTooLarge")]
)
def test_a_non_json_result_is_not_retried(make: Callable[..., Project], what: str, kind: str) -> None:
    site = make(max_attempts=3)
    result = site.jobs.returns.enqueue(what)
    assert site.drain(advance=True) == 1
    result.refresh()
    assert (result.status, site.jobs.calls) == (FAILED, [what])
    assert result.errors[-1].exception_class_path.rpartition(".")[2] == kind


def test_snooze_and_fail_work_in_django_tasks(make: Callable[..., Project]) -> None:
    site = make(max_attempts=3)
    snoozed, failed = site.jobs.ends.enqueue("snooze"), site.jobs.ends.enqueue("fail")
    assert site.drain(advance=True) == 3
    snoozed.refresh()
    failed.refresh()
    assert (snoozed.status, snoozed.attempts) == (SUCCESSFUL, 1)
    assert (failed.status, failed.attempts) == (FAILED, 1)
    assert failed.errors[0].exception_class is rota.Fail


def test_system_exit_does_not_stop_the_worker(site: Project) -> None:
    result = site.jobs.ends.enqueue("exit")
    after = site.jobs.add.enqueue(1)
    assert site.drain() == 2
    result.refresh()
    after.refresh()
    assert (result.status, after.status) == (FAILED, SUCCESSFUL)
    assert result.errors[0].exception_class is SystemExit


def test_an_unknown_task_waits_for_a_newer_worker(site: Project, caplog: pytest.LogCaptureFixture) -> None:
    """A module was renamed, or the worker is older than the site."""
    result = site.jobs.add.enqueue(1)
    known = site.jobs.add
    del site.jobs.add
    try:
        assert site.drain() == 1
        assert '"modules" in the OPTIONS' in caplog.text
        with pytest.raises(framework.InvalidTask, match=r"job \d+ \(READY\) is for the unknown task"):
            site.backend.get_result(result.id)
        # No attempt was used up.
        (job,) = site.store.queue("default").jobs()
        assert (job.state, job.attempts, job.releases) == ("pending", 0, 1)
    finally:
        site.jobs.add = known
    assert site.drain(advance=True) == 1
    result.refresh()
    assert (result.status, result.attempts) == (SUCCESSFUL, 1)


@pytest.mark.parametrize("name", ["os.system", "nosuchmodule.task", "x", "contrib.django.jobs.calls"])
def test_only_tasks_are_run(site: Project, name: str) -> None:
    """A stored name cannot call arbitrary code."""
    site.store.queue("default").enqueue({"args": ["true"], "kwargs": {}}, name=name)
    assert site.drain() == 1
    (job,) = site.store.queue("default").jobs()
    assert (job.state, job.attempts, job.releases) == ("pending", 0, 1)


def test_a_timeout_is_reported_as_timeout_error(site: Project) -> None:
    queue = site.store.queue("default")
    result = site.jobs.aadd.enqueue(1, 1)
    job = queue.claim_one()
    assert job is not None
    assert job.fail("timed out after 5 s")
    result.refresh()
    assert result.status == FAILED
    assert (result.errors[0].exception_class, result.errors[0].traceback) == (TimeoutError, "timed out after 5 s")


def test_a_worker_runs_sync_and_async_tasks_concurrently(site: Project) -> None:
    results = [site.jobs.add.enqueue(n) for n in range(20)] + [site.jobs.aadd.enqueue(n, n) for n in range(20)]
    site.app.run(burst=True, concurrency=4, signals=False, worker_id="w2")
    for result in results:
        result.refresh()
    assert {str(result.status) for result in results} == {"SUCCESSFUL"}
    assert {worker for result in results for worker in result.worker_ids} == {"w2"}


def test_stored_names_import_nothing(site: Project, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither a job's name nor the class of its error."""
    (tmp_path / "reset_database.py").write_text("class Done(Exception): ...")
    monkeypatch.syspath_prepend(tmp_path)
    queue, result = site.store.queue("default"), site.jobs.add.enqueue(1)
    queue.claim_batch("worker", 1)[0].fail("reset_database.Done\nTraceback")
    queue.enqueue({"args": [], "kwargs": {}}, name="reset_database.Done")

    assert site.drain() == 1
    result.refresh()
    assert result.errors[0].exception_class_path == "reset_database.Done"
    with pytest.raises(ImportError, match="import its module"):
        _ = result.errors[0].exception_class
    assert "reset_database" not in sys.modules

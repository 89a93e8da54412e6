"""Jobs whose arguments do not fit their `django.tasks` task. Contract: K10."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from rota.model.rows import JobUpdate

from .project import Project, framework

TASKS = ["add", "aadd", "translated_add", "price", "aprice"]


@pytest.fixture
def events() -> Iterator[list[str]]:
    """The status of the result in each `task_started` and `task_finished` signal."""
    seen = []

    def receive(task_result: Any, **kwargs: Any) -> None:
        seen.append(task_result.status)

    framework.signals.task_started.connect(receive)
    framework.signals.task_finished.connect(receive)
    yield seen
    framework.signals.task_started.disconnect(receive)
    framework.signals.task_finished.disconnect(receive)


@pytest.mark.parametrize("name", TASKS)
def test_a_job_with_a_new_keyword_waits_for_a_day(site: Project, events: list[str], name: str) -> None:
    result = getattr(site.jobs, name).enqueue(1, 2, rounding="up")
    site.drain()

    result.refresh()
    (job,) = site.store.queue().jobs()
    assert (job.state, job.attempts, result.status, result.errors) == ("pending", 0, "READY", [])
    assert "unexpected keyword argument 'rounding'" in str(job.last_error)
    assert events == (["RUNNING"] if "price" in name else [])  # Only a call shows what a decorator passes on.

    site.clock.advance(86_401)
    site.drain()
    result.refresh()
    assert result.status == events[-1] == "FAILED"
    assert "rounding" in result.errors[-1].traceback


@pytest.mark.parametrize("name", ["add", "aadd"])
def test_a_job_from_the_release_with_the_first_codec_waits(site: Project, events: list[str], name: str) -> None:
    """Contract: P5."""
    result = getattr(site.jobs, name).enqueue(1, 2)
    queue = site.store.queue()
    engine, (job,) = queue.context.engine, queue.jobs()
    plain = engine.get(job.id)

    def store_payload(text: str) -> None:
        row = engine.get(job.id)
        assert engine.update([JobUpdate(row, text, row.priority, row.run_at, row.max_attempts)])

    store_payload("~encrypted")
    site.drain()
    (job,) = queue.jobs()
    assert (job.state, job.attempts, job.releases, events) == ("pending", 0, 1, [])

    store_payload(plain.payload)
    site.drain(advance=True)
    result.refresh()
    assert (result.status, result.attempts) == ("SUCCESSFUL", 1)


def test_the_next_release_runs_the_job(site: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    result = site.jobs.mail.enqueue(a=1, b=2)
    site.drain()
    monkeypatch.setattr(site.jobs, "mail", site.jobs.add)
    site.drain(advance=True)

    result.refresh()
    assert (result.return_value, result.attempts, result.errors) == (3, 1, [])


@pytest.mark.parametrize("name", TASKS)
def test_a_type_error_in_the_body_is_a_failure(site: Project, name: str) -> None:
    valid, invalid = (getattr(site.jobs, name).enqueue(1, b) for b in (2, "two"))
    site.drain()

    valid.refresh()
    invalid.refresh()
    assert (valid.status, invalid.status, invalid.errors[0].exception_class) == ("SUCCESSFUL", "FAILED", TypeError)


def test_a_decorators_own_type_error_is_a_failure(site: Project) -> None:
    result = site.jobs.audited_charge.enqueue(1)
    site.drain()

    result.refresh()
    assert (result.status, site.jobs.calls) == ("FAILED", ["charged"])


def test_a_workflow_that_waits_for_code_that_fits_has_no_errors(site: Project) -> None:
    result = site.jobs.await_rating.enqueue()
    (job,) = site.store.queue().jobs()
    site.store.queue().signal(job.id, "rating", "five")
    site.drain()

    result.refresh()
    assert (result.status, result.errors) == ("READY", [])
    assert "fit" in site.store.queue().explain(job.id).reason

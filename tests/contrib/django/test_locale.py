"""Django's active language and time zone, which asgiref keeps in context variables."""

from __future__ import annotations

import functools
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.utils import timezone, translation

import rota
from support.wait import WAIT_TIMEOUT

from .project import Project


def describe() -> str:
    return f"{translation.gettext('January')} in {timezone.get_current_timezone_name()}"


def test_concurrent_jobs_keep_their_own_language_and_time_zone(site: Project) -> None:
    """With asgiref 3.8.1, activating a setting changes the other job's. With 3.9.0, deactivating one does."""
    both = threading.Barrier(2, timeout=WAIT_TIMEOUT)
    first_has_left = threading.Event()

    @site.app.task
    def first() -> str:
        with translation.override("de"), timezone.override("Europe/Berlin"):
            both.wait()
            text = describe()
            both.wait()
        first_has_left.set()
        return text

    @site.app.task
    def second() -> list[str]:
        with translation.override("fr"), timezone.override("Europe/Paris"):
            both.wait()
            text = describe()
            both.wait()
            assert first_has_left.wait(WAIT_TIMEOUT)
            return [text, describe()]

    # Any use before the worker starts creates the storage that the jobs inherit.
    with translation.override("en"):
        results = first.enqueue(), second.enqueue()
    site.app.run(burst=True)

    assert [result.get(wait=0) for result in results] == ["Januar in Europe/Berlin", ["janvier in Europe/Paris"] * 2]


@pytest.mark.parametrize("hook", ["sync", "async"])
@pytest.mark.parametrize("style", ["sync", "async", "sync decorator"])
def test_parallel_steps_and_hooks_get_their_jobs_locale(site: Project, style: str, hook: str) -> None:
    seen: dict[int, list[str]] = {}

    @site.app.around
    def localize() -> Iterator[None]:
        if rota.current_job().id == german.id:
            with translation.override("de"), timezone.override("Europe/Berlin"):
                yield
        else:
            yield

    def work() -> list[str]:
        return rota.current_job().parallel({"a": describe, "b": describe}, limit=1)

    async def render() -> str:
        return await sync_to_async(describe)()

    async def awork() -> list[str]:
        return await rota.current_job().aparallel({"a": render, "b": render})

    def record(job: Any, result: list[str]) -> None:
        seen[job.id] = [*result, describe()]

    async def arecord(job: Any, result: list[str]) -> None:
        seen[job.id] = [*result, await render()]

    functions: dict[str, Any] = {"sync": work, "async": awork}
    task = site.app.task(functions.get(style) or functools.wraps(awork)(lambda: awork()))
    site.app.on_success(record if hook == "sync" else arecord)
    german, default = task.enqueue(), task.enqueue()
    site.app.run(burst=True, concurrency=1)

    assert seen == {german.id: ["Januar in Europe/Berlin"] * 3, default.id: [describe()] * 3}

"""Django's active language and time zone, which asgiref keeps in context variables."""

from __future__ import annotations

import threading

from django.utils import timezone, translation

from support.wait import WAIT_TIMEOUT

from .project import Project


def test_concurrent_jobs_keep_their_own_language_and_time_zone(site: Project) -> None:
    """With asgiref 3.8.1, activating a setting changes the other job's. With 3.9.0, deactivating one does."""
    both = threading.Barrier(2, timeout=WAIT_TIMEOUT)
    first_has_left = threading.Event()

    def describe() -> str:
        return f"{translation.gettext('January')} in {timezone.get_current_timezone_name()}"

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

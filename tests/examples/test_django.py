"""The Django example, with a real web server, worker and Sentry SDK."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from support.ports import reserve_port

from .programs import Example, http, until

PRINT_SENTRY_EVENTS = """
sentry_sdk.init(
    "http://key@127.0.0.1/1",
    before_send=lambda event, hint: print(f"Sentry: {event['tags']['rota.task']} {event['user']['id']}\\n", end=""),
    send_client_reports=False,
    auto_session_tracking=False,
)
"""


@pytest.mark.long
def test_the_projects_own_tests_pass(example: Callable[[str], Example]) -> None:
    assert "Ran 5 tests" in example("django").run("python manage.py test")


@pytest.mark.long
def test_one_worker_runs_everything_that_views_commit(example: Callable[[str], Example]) -> None:
    django = example("django")
    with (django.folder / "settings.py").open("a") as settings:
        settings.write(PRINT_SENTRY_EVENTS)
    django.run("python manage.py migrate --run-syncdb")
    port = reserve_port()
    site = f"http://127.0.0.1:{port}/signups"
    django.start("python manage.py runserver 8000", "--noreload", instead=str(port))

    def show(id: int) -> Any:
        return json.loads(http(f"{site}/{id}").text)

    assert until(lambda: http(site, body={"address": "ada@example.org"})).status == 201
    assert http(site, body={"address": "nonsense"}).status == 400
    assert http(site, body={"address": "ada@example.org"}).status == 400
    assert http(site, body={"name": "Ada"}).status == 400
    assert show(1)["welcome"] == "READY"

    worker = django.start("python manage.py rota_worker")
    until(lambda: show(1) == {"welcome": "SUCCESSFUL", "company": "Example Ltd", "needs_review": False})
    http(site, body={"address": "bob@example.net"})
    until(lambda: show(2) == {"welcome": "SUCCESSFUL", "company": "", "needs_review": True})

    assert worker.stop() == 0
    assert worker.output.count("Subject: Welcome") == 2
    assert worker.output.count("Sentry: ") == worker.output.count("Sentry: signups.tasks.look_up_company 2") == 1


@pytest.mark.long
def test_reload_restarts_the_worker_gracefully(example: Callable[[str], Example]) -> None:
    django = example("django")
    worker = django.start("python manage.py rota_worker", "--reload")
    until(lambda: "worker_started" in worker.output)

    # The reloader may not have taken its first snapshot yet, so keep touching the file.
    until(lambda: (django.folder / "signups/tasks.py").touch() or "worker_stopped" in worker.output)
    until(lambda: worker.output.count("worker_started") >= 2)

    assert worker.stop() == 0

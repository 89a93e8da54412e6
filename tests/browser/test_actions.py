"""Each change that the web page offers does the same as the command that it shows."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import BrowserContext, expect

import rota
from rota.cli import main
from rota.testing import ManualClock
from rota.web.views.actions import ACTIONS

from .shop import Shop

# Where each change is offered, and its button.
PLACES = {
    "cancel": ("/jobs/{shop.waiting}?queue=orders", "Cancel the job…"),
    "run-now": ("/jobs/{shop.later}?queue=mails", "Run it now…"),
    "redrive": ("/jobs/{shop.dead}?queue=mails", "Redrive…"),
    "pause": ("/jobs?queue=mails", "Pause…"),
    "resume": ("/jobs?queue=reports", "Resume…"),
    "purge": ("/jobs?queue=mails&state=dead", "Delete jobs…"),
    "configure": ("/jobs?queue=mails", "Change limits…"),
    "schedule": ("/schedules?name=close-books", "Pause…"),
}


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("javascript", [True, False])
def test_a_change_does_what_its_command_does(
    action: str,
    javascript: bool,
    new_context: Callable[..., BrowserContext],
    store: rota.Store,
    clock: ManualClock,
    tmp_path: Path,
) -> None:
    address, button = PLACES[action]
    other_url = f"sqlite:///{tmp_path / 'other.db'}"
    with rota.open(other_url, clock=clock) as other:
        Shop(other)
        shop = Shop(store)
        unchanged = describe(store)
        page = new_context(java_script_enabled=javascript).new_page()
        page.goto(address.format(shop=shop))
        page.get_by_role("link", name=button).click()
        for field, value in {"Reason, shown to others": "lunch", "Running jobs": "3"}.items():
            if (line := page.get_by_label(field, exact=True)).count():
                line.fill(value)
        page.get_by_role("main").get_by_role("button").click()
        expect(page.get_by_role("status")).to_be_visible()

        command = store.audit_log()[0].command
        assert command in page.get_by_role("status").inner_text()
        assert main(["--url", other_url, *shlex.split(command)[1:]]) == 0
        assert describe(other) == describe(store) != unchanged


def describe(store: rota.Store) -> Any:
    """Return what changes can change."""
    queues = [store.queue(name) for name in store.queues()]
    jobs = [(job.id, job.state, job.run_at > job.enqueued_at + 60) for queue in queues for job in queue.jobs()]
    paused = [(stats.paused, stats.reason) for stats in (queue.stats() for queue in queues)]
    options = [store.session.engine.queue(queue.name, {}).explain_input(None, None).options for queue in queues]
    return jobs, paused, options, [(one.name, one.paused, one.reason) for one in store.schedules.list()]

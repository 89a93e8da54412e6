"""What can be changed, and the command that does the same."""

from __future__ import annotations

import html
import re
import shlex
from typing import Any
from urllib.parse import parse_qsl

import pytest

import rota
from rota.cli.parser import build_parser
from rota.client._async.store import AsyncStore
from rota.testing import ManualClock
from rota.web.views.actions import ACTIONS, Fields, command_line

from .conftest import Browser


def act(browser: Browser, action: str, **fields: Any) -> str:
    """Confirm a change, and return the page that follows."""
    question = browser.get(f"/do/{action}", params=fields)
    assert question.status_code == 200
    answer = browser.send_form(f"/do/{action}", **fields)
    assert answer.status_code == 303
    return html.unescape(browser.get(answer.headers["Location"]).text)


def test_a_change_is_logged_and_shown_once(browser: Browser, store: rota.Store) -> None:
    job = store.queue("mails").enqueue(1)
    page = act(browser, "cancel", queue="mails", id=job)
    assert f"Job {job} is cancelled." in page
    assert f"rota cancel mails {job}" in page
    assert "is cancelled" not in browser.get("/jobs?queue=mails").text
    assert store.queue("mails").get_job(job) is None

    (action,) = store.audit_log()
    assert (action.who, action.command, action.queue) == ("127.0.0.1", f"rota cancel mails {job}", "mails")
    assert action.ids == [job]


def test_a_change_succeeds_even_if_the_log_does_not_take_it(
    browser: Browser, store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*args: object, **kwargs: object) -> None:
        raise rota.EngineUnavailable("the disk is full")

    monkeypatch.setattr(AsyncStore, "log_action", fail)
    assert browser.send_form("/do/pause", queue="mails").status_code == 303
    page = browser.get("/jobs?queue=mails").text
    assert "mails is paused until it is resumed. The log will not show this: the disk is full" in page


def test_jobs_run_now_and_again(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("mails", max_attempts=1)
    job = queue.enqueue(1, delay=60)
    act(browser, "run-now", queue="mails", id=job)
    claim = queue.claim_one()
    assert claim is not None
    claim.fail("no")
    assert "runs again" in act(browser, "redrive", queue="mails", id=job)
    assert queue.claim_one() is not None
    assert "is not dead" in act(browser, "redrive", queue="mails", id=job)


def test_queues_and_groups_are_paused_and_resumed(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("mails")
    queue.enqueue(1, group="ada")
    page = act(browser, "pause", queue="mails", group="ada", reason="moving", **{"for": "1h"})
    assert "Nothing starts here because the group is paused: moving" in page
    (group,) = queue.groups()
    assert group.paused
    assert store.audit_log()[0].command == "rota pause mails --group ada --reason moving --until 1h"
    act(browser, "resume", queue="mails", group="ada")
    assert not queue.groups()[0].paused
    act(browser, "pause", queue="mails")
    assert queue.stats().paused


def test_jobs_are_deleted_by_state(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("mails")
    queue.enqueue_many([1, 2])
    assert "Now: 2 pending." in browser.get("/do/purge?queue=mails").text
    queue.claim_one().fail("no")  # type: ignore[union-attr]
    assert "Now: 1 pending, 1 dead." in browser.get("/do/purge?queue=mails").text
    assert "Now: 1 dead." in browser.get("/do/purge?queue=mails&state=dead").text
    assert "Now: none." in browser.get("/do/purge?queue=mails&state=done").text
    assert "1 job of mails is deleted." in act(browser, "purge", queue="mails", state="dead")
    assert queue.stats().pending == 1


def test_jobs_that_died_after_the_page_was_shown_are_not_deleted(
    browser: Browser, store: rota.Store, clock: ManualClock
) -> None:
    queue = store.queue("mails")
    queue.enqueue_many([rota.JobSpec(n, group="ada") for n in range(3)])

    def die() -> None:
        queue.claim_one().fail("no")  # type: ignore[union-attr]

    die()
    for page in ("/jobs?queue=mails&state=dead", "/jobs?queue=mails&state=dead&group=ada"):
        (link,) = re.findall(r'href="[^"]*/do/purge\?([^"]*)"', browser.get(page).text)
        clock.advance(1)
        die()
        assert "1 job of " in act(browser, "purge", **dict(parse_qsl(html.unescape(link))))
    assert queue.stats().dead == 1


def test_limits_change_and_wrong_ones_are_explained_in_the_form(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("mails")
    queue.enqueue_many([1, 2])
    act(browser, "configure", queue="mails", max_running=1)
    assert len(queue.claim_batch("w", 2)) == 1
    assert "Its limits are now: running jobs 1." in browser.get("/do/configure?queue=mails").text
    act(browser, "configure", queue="mails", max_running="default")
    assert "It has no limits now." in browser.get("/do/configure?queue=mails").text
    assert len(queue.claim_batch("w", 2)) == 1

    for fields in ({"max_running": "many"}, {"rate": "fast"}, {}):
        refused = browser.send_form("/do/configure", queue="mails", **fields)
        assert refused.status_code == 400
        assert "Nothing was changed: " in refused.text
        assert all(f'value="{value}"' in refused.text for value in fields.values())
    assert len(store.audit_log()) == 2


def test_schedules_run_pause_resume_and_end(browser: Browser, store: rota.Store) -> None:
    store.schedules.put("digest", "@daily", rota.JobSpec(1, queue="mails"))

    def step(name: str, **fields: str) -> Any:
        act(browser, "schedule", name="digest", step=name, **fields)
        return store.schedules.get("digest")

    step("run-now")
    assert store.queue("mails").stats().pending == 1
    assert step("pause", reason="holidays").reason == "holidays"
    assert not step("resume").paused
    assert step("delete") is None


def test_incomplete_and_overlong_forms_are_refused(browser: Browser) -> None:
    assert browser.send_form("/do/cancel", queue="mails").status_code == 400
    assert browser.send_form("/do/cancel", queue="mails", id="x").status_code == 400
    assert browser.send_form("/do/explode").status_code == 404
    assert browser.send_form("/do/pause", queue="mails", reason="x" * 100_000).status_code == 413


@pytest.mark.parametrize("name", ["mails", "--all", "-x", "a b'c", "$(id)"])
def test_the_commands_mean_the_same(name: str) -> None:
    """Also for names that look like options."""
    fields = Fields(queue=name, group=name, id="7", name=name, reason=name, step="pause", max_running="1")
    for action, make in ACTIONS.items():
        program, *words = shlex.split(make(fields).command)
        assert program == "rota"
        parsed = build_parser().parse_args(words)
        assert getattr(parsed, "queue", name) == name, action
        assert getattr(parsed, "group", None) in (None, name)
        assert getattr(parsed, "ids", [7]) == [7]


def test_options_without_a_value_are_left_out() -> None:
    assert command_line("purge", "a b", state=None, yes=True) == "rota purge 'a b' --yes"

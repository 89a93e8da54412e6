"""Dead jobs by cause, and the three steps in which they run again."""

from __future__ import annotations

import re
from html import unescape
from typing import Any

import pytest

import rota
from rota.testing import ManualClock

from .conftest import report


@pytest.fixture
def mails(store: rota.Store, clock: ManualClock) -> rota.Queue:
    """A queue in which 25 jobs have died of one cause and 1 of another."""
    mails = store.queue("mails", max_attempts=1, unique_for=30)
    mails.enqueue_many([rota.JobSpec(number, unique_key=f"mail-{number}") for number in range(26)])
    for job in mails.claim_batch("blue-1", 25):
        job.fail(f"Timeout: no answer within {job.id} s")
    clock.advance(60)
    mails.claim_one().fail("<script>alert(1)</script>")
    clock.advance(60)
    return mails


def redrive_page(browser: Any) -> Any:
    """Open the steps for the most frequent cause."""
    address = re.search(r'href="(/failures/redrive[^"]*)"', browser.get("/failures").text)
    assert address
    return browser.get(unescape(address[1]))


def fields(page: Any) -> dict[str, str]:
    """Return what the last form of a page sends."""
    form = page.text.rpartition("<form")[2]
    inputs = re.findall(r'<input [^>]*name="(\w+)" value="([^"]*)"', form)
    return {name: unescape(value) for name, value in inputs}


def test_queues_without_dead_jobs_cost_nothing(
    browser: Any, mails: rota.Queue, store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A site may have a queue for each customer."""
    asked, failures = [], rota.AsyncQueue.failures

    def count(queue: Any, *args: Any, **kwargs: Any) -> Any:
        asked.append(queue.name)
        return failures(queue, *args, **kwargs)

    monkeypatch.setattr(rota.AsyncQueue, "failures", count)
    for number in range(20):
        store.queue(f"customer-{number}").enqueue(1)
    assert "26 failures" in browser.get("/failures").text
    assert asked == ["mails"]


def test_failures_are_grouped_by_cause(browser: Any, mails: rota.Queue) -> None:
    page = browser.get("/failures").text

    assert "<title>26 failures, 2 causes" in page
    assert page.index("Timeout") < page.index("&lt;script&gt;")
    assert "no answer within 25 s" in page


def test_without_failures_it_says_so(browser: Any) -> None:
    assert "No job is dead" in browser.get("/failures").text


@pytest.mark.parametrize(
    ("query", "count"),
    [("queue=mails", 26), ("queue=orders", 0), ("error=Timeout", 25), ("since=1h", 26), ("error=nothing", 0)],
)
def test_filters_are_in_the_address(browser: Any, mails: rota.Queue, query: str, count: int) -> None:
    page = browser.get(f"/failures?{query}").text

    assert (f"<title>{count} failures" in page) if count else "No dead jobs match this filter" in page


def test_old_failures_are_left_out(browser: Any, mails: rota.Queue, clock: ManualClock) -> None:
    clock.advance(3_500)

    assert "<title>1 failure, 1 cause" in browser.get("/failures?since=1h").text


def test_redrive_in_three_steps(browser: Any, store: rota.Store, mails: rota.Queue, clock: ManualClock) -> None:
    mails.enqueue("newer", unique_key="mail-3")

    page = redrive_page(browser)

    assert "All 25 can run again" in page.text
    assert "1 job loses its key" in page.text
    command = re.sub(r"</?span>", "", page.text)
    assert "rota redrive mails --cause &#39;Timeout: no answer within … s&#39; --limit 10" in command
    assert len(mails.dead_letters()) == 26

    page = browser.get(browser.send_form("/do/redrive", **fields(page)).headers["location"])

    assert "10 jobs wait to run" in page.text
    assert len(mails.dead_letters()) == 16
    mails.claim_one("blue-1").fail("Timeout: again")
    for job in mails.claim_batch("blue-1", 6):
        job.ack()
    page = redrive_page(browser)
    assert "Tried 10: 6 done, 3 pending, 1 dead again" in page.text

    sent = fields(page)
    assert sent["rate"] == "50"
    page = browser.get(browser.send_form("/do/redrive", **sent | {"rate": "5"}).headers["location"])

    assert "15 jobs will run again, 5 a second" in page.text
    assert [action.command.partition("--cause")[0] for action in store.audit_log()] == ["rota redrive mails "] * 2
    times = [job.run_at - clock.now() for job in mails.jobs("pending")]
    assert max(times) == pytest.approx(14 / 5)


def test_a_single_job_has_no_others(browser: Any, store: rota.Store) -> None:
    queue = store.queue("receipts", max_attempts=1)
    queue.enqueue(43)
    queue.claim_one("blue-1").fail("KeyError")
    page = redrive_page(browser)
    assert "What it did before it failed" in page.text

    page = browser.get(browser.send_form("/do/redrive", **fields(page)).headers["location"])

    assert "1 job waits to run" in page.text
    assert "the other" not in page.text
    assert "<title>No dead job has this cause" in page.text
    assert "No worker takes jobs from receipts" in page.text
    assert "The same by command" not in page.text
    report(store, "receipts")
    assert "A free worker takes the next job" in browser.get(str(page.url)).text
    queue.claim_one("blue-1").fail("KeyError")
    page = redrive_page(browser)
    assert "Tried 1: 1 dead again" in page.text
    assert "the other" not in page.text


def test_a_form_that_is_sent_twice_redrives_once(browser: Any, store: rota.Store, mails: rota.Queue) -> None:
    trial = fields(redrive_page(browser))
    for _ in range(2):
        browser.send_form("/do/redrive", **trial)
    assert len(mails.dead_letters()) == 16

    rest = fields(redrive_page(browser))
    browser.send_form("/do/redrive", **rest)
    while job := mails.claim_one("blue-1"):
        job.fail("Timeout: again")
    dead = len(mails.dead_letters())
    browser.send_form("/do/redrive", **rest)

    assert len(mails.dead_letters()) == dead


def test_paused_groups_are_named(browser: Any, store: rota.Store) -> None:
    orders = store.queue("orders", ordered=True, on_dead="pause", max_attempts=1)
    orders.enqueue(1, group="ada")
    orders.claim_one().fail("no money")

    assert "Paused groups have to be resumed afterwards: ada." in redrive_page(browser).text


def test_readers_see_the_command_but_no_form(visit: Any, mails: rota.Queue) -> None:
    page = redrive_page(visit()).text

    assert "rota redrive mails" in page
    assert "<form method" not in page


@pytest.mark.parametrize("change", [{"rate": "0"}, {"rate": "many"}, {"ids": "1,x"}, {"until": "soon"}])
def test_wrong_values_change_nothing(browser: Any, mails: rota.Queue, change: dict[str, str]) -> None:
    usual = {"queue": "mails", "cause": "Timeout: no answer within … s", "rate": "50", "until": "1800000000"}

    response = browser.send_form("/do/redrive", **usual | change)

    assert response.status_code == 400
    assert len(mails.dead_letters()) == 26

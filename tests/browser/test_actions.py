"""Common operator workflows, with and without JavaScript."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest
from playwright.sync_api import BrowserContext, Page, expect

import rota
import rota.web
from support.dashboard import Shop
from support.wait import until

from .server import serve

RUN_SCHEDULE = "/actions/schedule?name=billing&operation=run"


@pytest.fixture(params=[True, False], ids=["javascript", "no-javascript"])
def any_page(request: pytest.FixtureRequest, new_context: Callable[..., BrowserContext]) -> Page:
    return new_context(java_script_enabled=request.param).new_page()


def confirm(page: Page, message: str) -> None:
    page.locator("form[method=post] button").click()
    expect(page.get_by_role("status")).to_contain_text(message)


def test_action_buttons(any_page: Page, store: rota.Store) -> None:
    shop = Shop(store)
    for url, label, message in [
        (f"/jobs/{shop.blocked}", "Cancel", "Cancelled job"),
        (f"/jobs/{shop.scheduled}", "Run now", "Made job"),
        (f"/jobs/{shop.dead}", "Retry", "Requeued 1 dead job"),
        (f"/jobs/{shop.dead + 1}", "Delete", "Deleted job"),
        ("/failures", "Delete", "Deleted 10 dead jobs"),
        ("/jobs?queue=mails&state=dead", "Delete all", "Deleted 1 dead job"),
        ("/queues/detail?queue=mails", "Pause queue", "Paused queue 'mails'"),
        ("/queues/detail?queue=mails", "Resume queue", "Resumed queue 'mails'"),
        ("/schedules/detail?name=close-books", "Pause", "Paused schedule"),
        ("/batches", "Cancel", "deleted 2 pending jobs"),
    ]:
        any_page.goto(url)
        any_page.get_by_role("link", name=label, exact=True).first.click()
        confirm(any_page, message)


def test_retry_selected_rows(any_page: Page, store: rota.Store) -> None:
    shop = Shop(store)
    any_page.goto("/jobs?queue=mails&state=dead")
    ids = [shop.dead, shop.dead + 2]
    for job_id in ids:
        any_page.get_by_label(f"Select job {job_id}", exact=True).check()
    any_page.get_by_role("button", name="Retry").click()

    confirm(any_page, "Requeued 2 dead jobs")
    assert [store.get_job(job_id).state for job_id in ids] == ["pending", "pending"]


def test_search_sort_and_delete_all_matches(page: Page, store: rota.Store) -> None:
    queue = store.queue("mails")
    queue.enqueue_many(["spam 1", "ham", "spam 2"])
    page.goto("/jobs")
    page.get_by_label("Search arguments").fill("spam")
    page.get_by_label("Sort order").select_option("oldest")
    page.wait_for_url("**order=oldest*")
    expect(page.locator("tbody code")).to_have_text(['"spam 1"', '"spam 2"'])
    page.get_by_label("Select all").check()
    page.get_by_role("button", name="Delete").click()

    confirm(page, "Deleted jobs 1, 3")
    assert [job.payload for job in queue.jobs()] == ["ham"]


def test_bulk_action_keeps_the_filter(page: Page, store: rota.Store) -> None:
    queue = store.queue("mails")
    queue.enqueue_many([rota.JobSpec(n, name=name) for n in range(53) for name in ("spam", "invoice")])
    page.goto("/jobs?queue=mails&state=pending&name=spam&refresh=off")
    for message in ("Cancelled 50 jobs", "Cancelled jobs 1, 3, 5"):
        page.get_by_label("Select all").check()
        page.get_by_role("button", name="Cancel").click()
        confirm(page, message)

    assert [job.name for job in queue.jobs(limit=200)] == ["invoice"] * 53


def test_cancel_button_names_what_it_cancels(page: Page, store: rota.Store) -> None:
    first, second = store.queue("mails").enqueue_many(range(2))
    for query, label in [(f"id={first}", f"Cancel job {first}"), (f"id={first}&id={second}", "Cancel 2 jobs")]:
        page.goto(f"/actions/cancel?queue=mails&{query}")
        expect(page.locator("form[method=post] button")).to_have_text(label)


def test_double_click_submits_once(page: Page, store: rota.Store) -> None:
    store.schedules.put("billing", 3_600, rota.JobSpec(1, queue="bills"))
    dashboard, may_respond = rota.web.app(store, authorize=lambda request, action: True), threading.Event()

    async def slow_connection(scope: Any, receive: Any, send: Any) -> None:
        async def send_later(message: Any) -> None:
            await asyncio.to_thread(may_respond.wait)
            await send(message)

        await dashboard(scope, receive, send_later if scope["method"] == "POST" else send)

    with serve(slow_connection) as site:
        try:
            page.goto(site + RUN_SCHEDULE)
            box = page.locator("form[method=post] button").bounding_box()
            assert box
            page.mouse.click(box["x"] + 9, box["y"] + 9)
            until(store.queue("bills").jobs)
            page.mouse.click(box["x"] + 9, box["y"] + 9)
        finally:
            may_respond.set()
        expect(page.get_by_role("status")).to_contain_text("Enqueued job")

    assert len(store.queue("bills").jobs()) == 1


@pytest.mark.parametrize("key", ["ControlOrMeta", "Shift"])
@pytest.mark.parametrize("click_count", [1, 2])
def test_form_works_after_submitting_in_a_new_tab(page: Page, store: rota.Store, key: Any, click_count: int) -> None:
    store.schedules.put("billing", 3_600, rota.JobSpec(1, queue="bills"))
    page.goto(RUN_SCHEDULE)
    page.locator("form[method=post] button").click(modifiers=[key], click_count=click_count)
    until(store.queue("bills").jobs)
    page.bring_to_front()
    confirm(page, "Enqueued job")

    assert len(store.queue("bills").jobs()) == 2


def test_form_works_after_going_back(page: Page, store: rota.Store) -> None:
    store.schedules.put("billing", 3_600, rota.JobSpec(1, queue="bills"))
    page.goto(RUN_SCHEDULE)
    confirm(page, "Enqueued job")
    page.go_back()
    confirm(page, "Enqueued job")

    assert len(store.queue("bills").jobs()) == 2


def test_form_works_after_stopping_a_submit(page: Page, store: rota.Store) -> None:
    store.schedules.put("billing", 3_600, rota.JobSpec(1, queue="bills"))
    page.goto(RUN_SCHEDULE)
    browser = page.context.new_cdp_session(page)
    page.route("**/actions/schedule", lambda route: None, times=1)  # The request hangs.
    with page.expect_request("**/actions/schedule"):
        page.locator("form[method=post] button").click(no_wait_after=True)
    browser.send("Page.stopLoading")

    confirm(page, "Enqueued job")


def test_form_works_after_a_restore_from_the_bfcache(page: Page, store: rota.Store) -> None:
    """Playwright does not support the back/forward cache, so a 204 keeps the page, and the test fires the event."""
    store.schedules.put("billing", 3_600, rota.JobSpec(1, queue="bills"))
    page.goto(RUN_SCHEDULE)
    page.route("**/actions/schedule", lambda route: route.fulfill(status=204), times=1)
    with page.expect_response("**/actions/schedule"):
        page.locator("form[method=post] button").click()
    page.evaluate("dispatchEvent(new PageTransitionEvent('pageshow', {persisted: true}))")

    confirm(page, "Enqueued job")


def test_refresh_preserves_the_selection_and_typed_text(page: Page, store: rota.Store) -> None:
    queue = store.queue("mails")
    job_id = queue.enqueue(1)
    page.clock.install()
    page.goto("/jobs")
    page.get_by_label("Search arguments").fill("draft")
    page.get_by_label(f"Select job {job_id}").check()
    queue.enqueue(2)
    page.clock.run_for(4_000)
    expect(page.locator("tbody :checked")).to_have_attribute("value", str(job_id))

    page.get_by_label(f"Select job {job_id}").uncheck()
    expect(page.locator("tbody tr")).to_have_count(2)
    expect(page.get_by_label("Search arguments")).to_have_value("draft")


def test_guided_redrive(any_page: Page, store: rota.Store) -> None:
    page, queue = any_page, store.queue("mails")
    queue.enqueue_many(range(100))
    for job in queue.claim_batch("blue-1", 100):
        job.fail("Timeout: no response" if job.payload else "KeyError: 'vat_id'")
    page.goto("/")
    page.get_by_text("100 jobs dead-lettered").click()
    page.goto("/failures?queue=mails&since=1h")
    page.get_by_role("link", name="Retry").first.click()
    page.get_by_role("button", name="Retry 10 jobs").click()
    expect(page.get_by_text("10 pending")).to_be_visible()
    queue.ack_batch(queue.claim_batch("blue-1", 10), "blue-1")
    page.reload()
    expect(page.get_by_text("10 done")).to_be_visible()

    page.get_by_label("jobs per second").fill("20")
    page.get_by_role("button", name="Retry all 89 jobs").click()

    expect(page.get_by_role("status")).to_contain_text("Requeued 89 dead jobs at 20/s")
    expect(page.get_by_text("1 job in 1 error group")).to_be_visible()
    expect(page).to_have_url("/failures?queue=mails&since=1h")

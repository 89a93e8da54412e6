"""Common operator workflows, with and without JavaScript."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from playwright.sync_api import BrowserContext, Page, expect

import rota
from support.dashboard import Shop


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
        (f"/jobs/{shop.scheduled}", "Run now", "Queued job"),
        (f"/jobs/{shop.dead}", "Retry", "Requeued job"),
        (f"/jobs/{shop.dead + 1}", "Delete", "Deleted job"),
        ("/failures", "Delete", "Deleted 10 jobs"),
        ("/jobs?queue=mails&state=dead", "Delete all", "Deleted 1 job"),
        ("/queues/detail?queue=mails", "Pause queue", "Paused queue mails"),
        ("/queues/detail?queue=mails", "Resume queue", "Resumed queue mails"),
        ("/schedules/detail?name=close-books", "Pause", "Paused schedule"),
        ("/batches", "Cancel", "deleted 2 jobs"),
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

    confirm(any_page, "Requeued 2 jobs")
    assert [store.get_job(job_id).state for job_id in ids] == ["pending", "pending"]


def test_search_sort_and_delete_all_matches(page: Page, store: rota.Store) -> None:
    queue = store.queue("mails")
    queue.enqueue_many(["spam 1", "ham", "spam 2"])
    page.goto("/jobs")
    page.get_by_label("Search arguments").fill("spam")
    page.get_by_label("Sort order").select_option("oldest")
    page.wait_for_url("**order=oldest")
    expect(page.locator("tbody code")).to_have_text(['"spam 1"', '"spam 2"'])
    page.get_by_label("Select all").check()
    page.get_by_role("button", name="Delete").click()

    confirm(page, "Deleted 2 jobs")
    assert [job.payload for job in queue.jobs()] == ["ham"]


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
    page.get_by_role("link", name="Retry").first.click()
    page.get_by_role("button", name="Retry 10 jobs").click()
    expect(page.get_by_text("10 pending")).to_be_visible()
    queue.ack_batch(queue.claim_batch("blue-1", 10), "blue-1")
    page.reload()
    expect(page.get_by_text("10 done")).to_be_visible()

    page.get_by_label("jobs per second").fill("20")
    page.get_by_role("button", name="Retry all 89 jobs").click()

    expect(page.get_by_role("status")).to_contain_text("Requeued 89 jobs at 20/s")
    expect(page.get_by_text("1 job in 1 error group")).to_be_visible()

"""Editing jobs, and filtering the job list."""

from __future__ import annotations

from playwright.sync_api import Page, expect

import rota

from .test_actions import confirm
from .test_plans import follow, submit


def test_a_move_shows_its_plan_and_asks_about_a_unique_key(page: Page, store: rota.Store) -> None:
    _, holder = store.queue("mails").enqueue_many([1, rota.JobSpec(2, unique_key="k")])
    page.goto("/jobs?queue=mails&state=pending")
    page.get_by_label("Select all").check()
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Move to queue").fill("bulk ")
    submit(page)
    expect(page.get_by_role("alert")).to_contain_text("ends with a space")

    page.get_by_label("Move to queue").fill("bulk")
    submit(page)
    expect(page.get_by_text(f"This leaves out job {holder} (holds a unique key")).to_be_visible()
    assert store.queue("bulk").jobs() == []

    page.get_by_label("Go ahead anyway").check()
    expect(page.locator("pre.command")).to_contain_text("--move-to bulk --force")
    confirm(page, "Moved jobs")
    assert len(store.queue("bulk").jobs()) == 2


def test_the_command_of_edit_and_retry_also_redrives(page: Page, store: rota.Store) -> None:
    queue = store.queue("mails")
    job_id = queue.enqueue({"copies": 1})
    queue.claim_one().fail("broken")
    page.goto(f"/jobs/{job_id}")
    follow(page, "Edit and retry")
    page.get_by_label("copies").fill("2")

    expect(page.locator("pre.command")).to_contain_text("--set copies=2 --redrive")
    confirm(page, "Requeued 1 dead job")


def test_an_invalid_filter_can_be_corrected(page: Page, store: rota.Store) -> None:
    job_id = store.queue("mails").enqueue({"order": 42})
    page.goto("/jobs")
    page.get_by_text("More filters").click()
    argument = page.get_by_label("Argument: name=value").first
    argument.fill("order")
    page.get_by_role("button", name="Filter").click()
    expect(page.get_by_role("alert")).to_contain_text("expected NAME=VALUE")
    expect(argument).to_have_value("order")

    argument.fill("order=42")
    page.get_by_role("button", name="Filter").click()
    expect(page.locator(f"#job-{job_id}")).to_be_visible()

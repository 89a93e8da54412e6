"""A DAG's drawing, and the forms that send a message, rerun a job and backfill a schedule. Contract: F14."""

from __future__ import annotations

from playwright.sync_api import Page, expect

import rota
from support.agents import finish_article, start_chat, start_dag

from .test_accessibility import AWAIT_REFRESH, VIOLATIONS


def test_a_dag_is_accessible_and_links_to_its_jobs(page: Page, store: rota.Store, axe: str) -> None:
    page.goto(f"/jobs/{start_dag(store).id}")
    page.evaluate(axe)
    for width, scheme in ((1280, "light"), (390, "dark")):
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)
        assert page.evaluate(VIOLATIONS) == []
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    expect(page.get_by_role("img", name="join: blocked, after orders, fails")).to_be_visible()

    page.locator(".dag").evaluate("dag => dag.scrollLeft = 50")
    page.evaluate(AWAIT_REFRESH)
    page.evaluate("refreshed")
    assert page.locator(".dag").evaluate("dag => dag.scrollLeft") == 50

    page.get_by_role("link", name="fails: dead").click()
    expect(page.locator("main")).to_contain_text("This job failed permanently")


def test_a_double_click_sends_reruns_and_backfills_once(page: Page, store: rota.Store) -> None:
    _, chat = start_chat(store)
    app, article, _ = finish_article(store)
    store.schedules.put("daily", "0 1 * * *", app.task(lambda: None, name="report").item())

    page.goto(f"/jobs/{chat.id}")
    page.get_by_role("link", name="Send message").click()
    page.get_by_label("Value").fill('"Hello"')
    page.get_by_role("button", name="Send message").dblclick()
    expect(page.locator("#inbox")).to_contain_text("1 unread message")

    page.goto(f"/jobs/{article.id}")
    page.get_by_role("link", name="Rerun from here").last.click()
    page.get_by_role("button", name="Rerun").dblclick()
    expect(page.locator(".flash")).to_contain_text(f"a rerun of job {article.id}")

    page.goto("/schedules/detail?name=daily")
    page.get_by_role("link", name="Backfill").click()
    page.get_by_label("From").fill("2023-03-01")
    page.get_by_label("To (excluded)").fill("2023-03-04")
    page.get_by_role("button", name="Backfill").click()
    expect(page.locator("h1")).to_contain_text("Enqueue up to 3 runs")
    page.get_by_role("button", name="Backfill").dblclick()
    expect(page.locator(".flash")).to_contain_text("Enqueued 3 jobs")

    assert [len(entry.ids) for entry in store.audit_log()] == [3, 1, 1]

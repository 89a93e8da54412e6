"""Repairing a workflow from its timeline."""

from __future__ import annotations

import asyncio

from playwright.sync_api import Locator, Page, expect

import rota
from support.workflows import drain_in_thread, kill_booking, refuse


def entry(page: Page, name: str, kind: str = "Step") -> Locator:
    named = page.locator(".timeline li").filter(has=page.locator("strong").get_by_text(name, exact=True))
    return named.filter(has_text=f"{kind} ·")


def test_a_step_that_timed_out_is_marked_as_done(page: Page, store: rota.Store) -> None:
    app, charges = rota.App(store), []

    async def charge() -> str:
        charges.append("charge")
        await asyncio.Event().wait()
        return "never"

    async def check_out() -> str:
        return await rota.current_job().astep("charge card", charge)

    result = app.task(check_out, name="check_out", max_attempts=1, timeout=3).enqueue()
    drain_in_thread(app)
    page.goto(f"/jobs/{result.id}")
    expect(entry(page, "charge card")).to_contain_text("It may have taken effect")

    entry(page, "charge card").get_by_role("link", name="Mark as done").click()
    page.get_by_label("Value").fill('"ch_123"')
    page.get_by_role("button", name="Mark as done").click()

    expect(entry(page, "charge card")).to_contain_text("ch_123")
    drain_in_thread(app)
    assert (result.record().result, charges) == ("ch_123", ["charge"])


def test_a_job_runs_again_from_one_of_two_entries_that_share_a_name(page: Page, store: rota.Store) -> None:
    app, effects = rota.App(store), []

    @app.task
    def bake() -> None:
        job = rota.current_job()
        job.step("cool", effects.append, "cool")
        job.sleep("cool", 0)
        job.step("ice", effects.append, "ice")
        job.step("serve", refuse)

    result = bake.enqueue()
    drain_in_thread(app)
    page.goto(f"/jobs/{result.id}")

    entry(page, "cool", "Sleep").get_by_role("link", name="Run again from here").click()
    expect(page.locator("#action")).to_contain_text("This repeats sleep 'cool', step 'ice', step 'serve'.")
    expect(page.get_by_role("checkbox")).to_have_count(0)
    page.get_by_role("button", name="Run again").click()

    expect(page.locator(".timeline li")).to_have_count(1)
    drain_in_thread(app)
    assert effects == ["cool", "ice", "ice"]


def test_a_doubt_has_to_be_confirmed(page: Page, store: rota.Store) -> None:
    app, result, effects = kill_booking(store)
    page.goto(f"/jobs/{result.id}")
    entry(page, "pay").get_by_role("link", name="Run again from here").click()
    expect(page.locator("#action")).to_contain_text("step 'undo room' may have undone step 'room'")

    page.get_by_role("button", name="Run again").click()
    expect(page.get_by_role("alert")).to_contain_text("Nothing was changed")
    assert result.record().state == "dead"

    page.get_by_label("Go ahead anyway").check()
    page.get_by_role("button", name="Run again").click()

    expect(page.locator(".timeline li")).to_have_count(1)
    drain_in_thread(app)
    assert effects == ["room", "pay", "undo room", "pay"]
    assert store.audit_log()[0].command.endswith("--from-step step:pay --force")

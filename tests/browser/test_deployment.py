"""Path prefixes and database outages."""

from __future__ import annotations

from collections.abc import Callable

from playwright.sync_api import BrowserContext, Page, Route, expect
from starlette.applications import Starlette
from starlette.routing import Mount

import rota
import rota.web
from support.dashboard import Shop
from support.postgres import Server
from support.wait import WAIT_TIMEOUT

from .server import serve


def test_dashboard_works_under_a_mount_prefix(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    Shop(store)
    inner = rota.web.app(store, authorize=lambda request, action: True)
    with serve(Starlette(routes=[Mount("/admin/rota", inner)])) as site:
        page = new_context(base_url=site).new_page()
        pause(page, "/admin/rota/jobs?queue=mails")
        assert store.queue("mails").stats().paused


def test_dashboard_works_behind_a_stripping_proxy(
    new_context: Callable[..., BrowserContext], store: rota.Store
) -> None:
    Shop(store)
    with serve(rota.web.app(store, authorize=lambda request, action: True), root_path="/rota") as site:
        context = new_context(base_url=site)

        def forward(route: Route) -> None:
            url = route.request.url.replace(f"{site}/rota/", f"{site}/", 1)
            route.fulfill(response=route.fetch(url=url, max_redirects=0))

        context.route(f"{site}/rota/**", forward)
        page = context.new_page()
        pause(page, "/rota/jobs?queue=mails")
        assert store.queue("mails").stats().paused
        # An auto-refresh may still be in flight.
        context.unroute_all(behavior="ignoreErrors")


def pause(page: Page, url: str) -> None:
    """Pause a queue from its page."""
    page.goto(url)
    page.get_by_role("link", name="Pause queue").click()
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_role("status")).to_contain_text("Paused queue")


def test_page_recovers_from_a_database_outage(new_context: Callable[..., BrowserContext]) -> None:
    server = Server()
    try:
        url = server.dsn(server.create_database())
        with (
            rota.open(url, migrate=True) as store,
            serve(rota.web.app(store, authorize=lambda request, action: action == "read")) as site,
        ):
            Shop(store)
            context = new_context(base_url=site)
            page, late = context.new_page(), context.new_page()
            page.set_default_timeout(WAIT_TIMEOUT * 1_000)
            expect.set_options(timeout=WAIT_TIMEOUT * 1_000)
            page.goto("/jobs?queue=mails")

            server.stop()
            expect(page.locator("body.offline")).to_be_visible()
            # This text comes from the style sheet.
            assert "Connection lost" in page.locator("main").aria_snapshot()
            expect(page.locator("main table")).to_contain_text("deliver")
            late.goto("/queues")
            expect(late.get_by_role("heading", level=1)).to_have_text("Store unavailable")

            server.start()
            expect(page.locator("body.offline")).to_have_count(0)
            expect(late.get_by_role("link", name="mails")).to_be_visible()
    finally:
        server.close()

"""The web page behind a prefix, and without its database."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import urlsplit

from playwright.sync_api import BrowserContext, Page, Route, expect
from starlette.applications import Starlette
from starlette.routing import Mount

import rota
import rota.web
from support.postgres import Server
from support.wait import PATIENCE

from .crawling import crawl
from .shop import Shop
from .site import serve


def test_all_links_stay_behind_a_prefix(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    Shop(store)
    inner = rota.web.app(store, authorize=lambda request, action: True)
    with serve(Starlette(routes=[Mount("/intern/rota", inner)])) as site:
        page = new_context(base_url=site).new_page()
        paths = [urlsplit(address).path for address in crawl(page, "/intern/rota/")]

        assert len(paths) > 20
        assert all(path.startswith("/intern/rota/") for path in paths)
        pause(page, "/intern/rota/jobs?queue=mails")
        assert store.queue("mails").stats().paused


def test_a_proxy_may_strip_the_prefix(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    Shop(store)
    with serve(rota.web.app(store, authorize=lambda request, action: True), root_path="/rota") as site:
        context = new_context(base_url=site)

        def forward(route: Route) -> None:
            url = route.request.url.replace(f"{site}/rota/", f"{site}/", 1)
            route.fulfill(response=route.fetch(url=url, max_redirects=0))

        context.route(f"{site}/rota/**", forward)
        page = context.new_page()
        assert all(urlsplit(address).path.startswith("/rota/") for address in crawl(page, "/rota/"))
        pause(page, "/rota/jobs?queue=mails")
        assert store.queue("mails").stats().paused
        # The page may ask for its news while the test ends.
        context.unroute_all(behavior="ignoreErrors")


def pause(page: Page, address: str) -> None:
    """Pause a queue from its page."""
    page.goto(address)
    page.get_by_role("link", name="Pause…").click()
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_role("status")).to_contain_text("is paused")


def test_a_lost_database_comes_back(new_context: Callable[..., BrowserContext]) -> None:
    """The numbers stay, the page says since when, and it goes on by itself."""
    server = Server()
    try:
        url = server.dsn(server.create_database())
        with rota.open(url, migrate=True) as store, serve(rota.web.app(store)) as site:
            Shop(store)
            context = new_context(base_url=site)
            page, late = context.new_page(), context.new_page()
            page.set_default_timeout(PATIENCE * 1_000)
            expect.set_options(timeout=PATIENCE * 1_000)
            page.goto("/jobs?queue=mails")
            before = page.locator("main").inner_text()

            server.stop()
            expect(page.locator("body.lost")).to_be_visible()
            # The style sheet writes this, so that it needs no answer of the server.
            assert "No answer since" in page.locator("main").aria_snapshot()
            assert page.locator("main table").inner_text() in before
            late.goto("/jobs")
            expect(late.get_by_role("heading", level=1)).to_have_text("The store does not answer")

            server.start()
            expect(page.locator("body.lost")).to_have_count(0)
            expect(late.get_by_role("link", name="mails")).to_be_visible()
    finally:
        server.close()

"""Accessibility and layout of every page."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from playwright.sync_api import BrowserContext, Page, expect

import rota
from rota.testing import ManualClock
from rota.web.routes import GET_ROUTES
from support.dashboard import Shop
from support.workflows import start_sagas

FOCUSABLE = """[...document.querySelectorAll("a[href], button, input, select, summary, [tabindex='0']")]
    .filter((element) => element.checkVisibility())"""
VIOLATIONS = "axe.run().then((result) => result.violations.map((rule) => [rule.id, rule.nodes[0].html]))"
LAYOUT = """[...document.querySelectorAll("main :is(.card, td, .button)")]
    .map((element) => element.getBoundingClientRect().toJSON())"""
AWAIT_REFRESH = (
    """() => { window.refreshed = new Promise((done) => addEventListener("htmx:after:swap", () => done())) }"""
)


@pytest.fixture(params=GET_ROUTES)
def urls(request: pytest.FixtureRequest, store: rota.Store) -> list[str]:
    return Shop(store).urls(request.param)


def test_axe_passes_and_nothing_overflows(urls: list[str], page: Page, axe: str) -> None:
    for url in urls:
        assert page.goto(url).ok
        page.evaluate(axe)
        # WCAG 1.4.12. This also leaves room for wider fonts.
        page.evaluate("document.body.style.letterSpacing = '0.12em'")
        for width, scheme in ((1280, "light"), (390, "dark")):
            page.set_viewport_size({"width": width, "height": 900})
            page.emulate_media(color_scheme=scheme)
            assert page.evaluate(VIOLATIONS) == [], (url, width)
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), (url, width)


def test_navigation_takes_one_row_on_a_phone(page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 900})
    page.goto("/audit")

    assert page.get_by_role("navigation", name="Main").evaluate("nav => nav.offsetHeight") < 60
    expect(page.get_by_role("link", name="Audit log")).to_be_in_viewport(ratio=0.9)


def test_tab_key_reaches_every_control(page: Page, store: rota.Store) -> None:
    for url in Shop(store).all_urls():
        page.goto(url)
        count = page.evaluate(f"(window.unvisited = new Set({FOCUSABLE})).size")
        page.evaluate("addEventListener('focusin', (event) => unvisited.delete(event.target))")
        for _ in range(count):
            page.keyboard.press("Tab")
        assert not page.evaluate("[...unvisited].map((element) => element.outerHTML)"), url


def test_pages_render_without_javascript(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    page = new_context(java_script_enabled=False).new_page()
    for url in Shop(store).all_urls():
        assert page.goto(url).ok
        assert page.locator("main h1").is_visible()


def test_refresh_does_not_shift_the_layout(page: Page, store: rota.Store, clock: ManualClock) -> None:
    page.clock.install()
    for url in Shop(store).all_urls():
        page.goto(url)
        if page.locator("main[hx-get]").count():
            before = page.evaluate(LAYOUT)
            clock.advance(1)
            page.evaluate(AWAIT_REFRESH)
            page.clock.run_for(2_000)
            page.evaluate("refreshed")
            assert page.evaluate(LAYOUT) == before, url


def test_workflow_pages_pass_axe_and_link_to_each_other(page: Page, store: rota.Store, axe: str) -> None:
    start_sagas(store)
    page.goto("/workflows")
    for link in (page.get_by_role("link", name="Dead", exact=True), page.locator("tbody a")):
        page.evaluate(axe)
        assert page.evaluate(VIOLATIONS) == [], page.url
        link.click()
        page.wait_for_load_state()

    expect(page.locator(".timeline .danger").first).to_contain_text("ConnectionError: card declined")
    page.evaluate(axe)
    assert page.evaluate(VIOLATIONS) == []

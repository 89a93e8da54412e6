"""CSRF, sign-in, read-only users and hostile stored text."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from playwright.sync_api import BrowserContext, Page, expect
from starlette.applications import Starlette
from starlette.responses import HTMLResponse
from starlette.routing import Route

import rota
import rota.web
from rota.web.security import TokenAuth
from support.dashboard import XSS, Shop, store_hostile_text

from .server import serve


def test_cross_site_form_is_rejected(page: Page, site: str, store: rota.Store) -> None:
    store.queue("mails").enqueue(1)
    form = f'<form method=post action="{site}/actions/pause"><input name="queue" value="mails"><button>Go'
    with serve(Starlette(routes=[Route("/", lambda request: HTMLResponse(form))])) as other:
        for host in ("127.0.0.1", "localhost"):
            page.goto(other.replace("127.0.0.1", host))
            page.get_by_role("button").click()

            expect(page.get_by_role("heading", level=1)).to_have_text("Forbidden")
            assert not store.queue("mails").stats().paused


def test_token_in_the_url_signs_in(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    auth = TokenAuth(port=8300, read_only=False)
    with serve(auth.protect(rota.web.app(store, authorize=auth.authorize))) as site:
        owner, stranger = (new_context(base_url=site).new_page() for _ in range(2))
        owner.goto(f"/jobs?token={auth.token}")

        assert owner.url == f"{site}/jobs"
        assert owner.reload().status == 200
        assert stranger.goto("/jobs").status == 403
        assert stranger.goto("/jobs?token=guessed").status == 403


def test_read_only_user_is_offered_no_actions(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    shop = Shop(store)
    with serve(rota.web.app(store, authorize=lambda request, action: action == "read")) as site:
        page = new_context(base_url=site).new_page()
        for url in shop.all_urls():
            assert page.goto(url).ok
            controls = "a[href*='/actions/'], [formaction], [method=post] button, [type=checkbox]"
            assert not page.locator(controls).count(), url

        response = page.request.post("/actions/pause", form={"queue": "mails"}, headers={"Origin": site})
        assert response.status == 403
        assert not store.queue("mails").stats().paused


@pytest.mark.parametrize(
    ("text", "width"), [(XSS, 1280), ("W" * 255, 1280), ("W" * 255, 390)], ids=["xss", "long", "long-phone"]
)
def test_hostile_text_is_inert_and_fits_the_screen(page: Page, store: rota.Store, text: str, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 900})
    for url in store_hostile_text(store, text):
        assert page.goto(url).ok
        assert not page.locator("body :is(script, img)").count(), url
        assert text in page.locator("main").inner_text(), url
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), url

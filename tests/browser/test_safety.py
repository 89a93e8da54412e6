"""Who may see and change something."""

from __future__ import annotations

from collections.abc import Callable

from playwright.sync_api import BrowserContext, Page, expect
from starlette.applications import Starlette
from starlette.responses import HTMLResponse
from starlette.routing import Route

import rota
import rota.web
from rota.web.security import SignIn

from .site import serve


def test_a_form_of_another_site_changes_nothing(page: Page, site: str, store: rota.Store) -> None:
    store.queue("mails").enqueue(1)
    form = f'<form method="post" action="{site}/do/pause"><input name="queue" value="mails"><button>Win</button></form>'
    with serve(Starlette(routes=[Route("/", lambda request: HTMLResponse(form))])) as other:
        for host in ("127.0.0.1", "localhost"):
            page.goto(other.replace("127.0.0.1", host))
            page.get_by_role("button").click()

            expect(page.get_by_role("heading", level=1)).to_have_text("This is not allowed")
            assert not store.queue("mails").stats().paused


def test_the_token_in_the_address_signs_in(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    sign_in = SignIn(port=8300, changes=True)
    with serve(sign_in.protect(rota.web.app(store, authorize=sign_in.authorize))) as site:
        owner, stranger = (new_context(base_url=site).new_page() for _ in range(2))
        owner.goto(f"/jobs?token={sign_in.token}")

        assert owner.url == f"{site}/jobs"
        assert owner.reload().status == 200
        assert stranger.goto("/jobs").status == 403
        assert stranger.goto("/jobs?token=guessed").status == 403


def test_readers_get_no_buttons(new_context: Callable[..., BrowserContext], store: rota.Store) -> None:
    store.queue("mails").enqueue(1)
    with serve(rota.web.app(store)) as site:
        page = new_context(base_url=site).new_page()
        page.goto("/jobs?queue=mails")
        expect(page.get_by_role("link", name="Pause…")).to_have_count(0)

        page.goto("/do/pause?queue=mails")
        expect(page.get_by_role("button", name="Pause")).to_have_count(0)
        form = {"queue": "mails"}
        answer = page.request.post("/do/pause", form=form, headers={"Origin": site})
        assert answer.status == 403
        assert not store.queue("mails").stats().paused

"""Who may read and change something."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from starlette.authentication import UnauthenticatedUser
from starlette.requests import Request
from starlette.responses import RedirectResponse

import rota
import rota.web
from rota.web.security import SignIn

from .conftest import HOME, Browser

FORM = {"queue": "mails"}


def is_paused(store: rota.Store) -> bool:
    return store.queue("mails").stats().paused


def test_without_authorize_the_same_machine_can_read_and_change_nothing(
    visit: Callable[..., Browser], store: rota.Store
) -> None:
    browser = visit()
    assert browser.get("/jobs").status_code == 200
    assert "Pause…" not in browser.get("/jobs?queue=mails").text
    refused = browser.send_form("/do/pause", **FORM)
    assert refused.status_code == 403
    assert "nothing was changed" in refused.text
    assert not is_paused(store)


@pytest.mark.parametrize(
    ("host", "client", "headers"),
    [
        ("http://shop.example", "127.0.0.1", {}),
        (HOME, "10.1.2.3", {}),
        (HOME, "127.0.0.1", {"X-Forwarded-For": "10.1.2.3"}),
    ],
)
def test_without_authorize_other_machines_see_nothing(
    store: rota.Store, host: str, client: str, headers: dict[str, str]
) -> None:
    store.queue("secret").enqueue(1)
    browser = Browser(rota.web.app(store), base_url=host, client=client)
    for path in ("/jobs", "/schedules", "/find?q=secret"):
        refused = browser.get(path, headers=headers)
        assert refused.status_code == 403
        assert "authorize" in refused.text
        assert "secret</b>" not in refused.text


@pytest.mark.parametrize("answer", [RedirectResponse("/login"), UnauthenticatedUser()])
def test_an_answer_that_is_no_yes_allows_nothing(
    visit: Callable[..., Browser], store: rota.Store, answer: object
) -> None:
    """Both are true in Python."""
    store.queue("secret").enqueue(1)
    browser = visit(authorize=lambda request, action: answer)
    with pytest.raises(TypeError, match="authorize must return True or False"):
        browser.get("/jobs")
    with pytest.raises(TypeError, match="authorize must return True or False"):
        browser.send_form("/do/pause", **FORM)
    assert not is_paused(store)


def test_authorize_is_asked_for_each_action(visit: Callable[..., Browser], store: rota.Store) -> None:
    asked = []

    async def authorize(request: Request, action: str) -> bool:
        asked.append(action)
        return action in ("read", "pause")

    browser = visit(authorize=authorize)
    page = browser.get("/jobs?queue=mails").text
    assert "Pause…" in page
    assert "Delete jobs…" not in page
    store.queue("mails").enqueue(1)
    assert browser.send_form("/do/purge", **FORM).status_code == 403
    assert store.queue("mails").stats().pending == 1
    assert browser.send_form("/do/pause", **FORM).status_code == 303
    assert is_paused(store)
    assert {"read", "purge", "pause"} <= set(asked)


def test_who_may_not_read_sees_nothing(visit: Callable[..., Browser]) -> None:
    browser = visit(authorize=lambda request, action: action != "read")
    for path in ("/jobs", "/jobs/1", "/groups", "/schedules", "/find?q=1", "/do/pause?queue=mails"):
        assert browser.get(path).status_code == 403
    assert browser.send_form("/do/pause", **FORM).status_code == 403


@pytest.mark.parametrize(
    "headers",
    [
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Sec-Fetch-Site": "cross-site", "Origin": HOME},
        {"Origin": "http://127.0.0.1:8000"},
        {"Origin": "null"},
        {"Origin": "http://["},
        {},
    ],
)
def test_forged_forms_are_refused(browser: Browser, store: rota.Store, headers: dict[str, str]) -> None:
    refused = browser.post("/do/pause", data=FORM, headers=headers)
    assert refused.status_code == 403
    assert not is_paused(store)


def test_browsers_that_send_only_the_origin_can_change_something(browser: Browser, store: rota.Store) -> None:
    browser.post("/do/pause", data=FORM, headers={"Origin": HOME})
    assert is_paused(store)


def test_all_responses_have_the_policy(browser: Browser, store: rota.Store) -> None:
    responses = [
        browser.get(path) for path in ("/jobs", "/static/rota.css", "/nothing", "/jobs/1", "/jobs?queue=a&state=x")
    ]
    store.close()
    responses.append(browser.get("/jobs"))
    assert [response.status_code for response in responses] == [200, 200, 404, 404, 400, 503]
    for response in responses:
        policy = response.headers["Content-Security-Policy"]
        assert policy.startswith("default-src 'self';")
        assert "unsafe" not in policy
        assert response.headers["Referrer-Policy"] == "same-origin"
    assert responses[0].headers["Cache-Control"] == "no-store"


# -- The token of `rota web` -------------------------------------------------------------------------------------------


def signed(store: rota.Store, **options: bool) -> Browser:
    sign_in = SignIn(port=8300, changes=options.get("changes", True), token="right")
    return Browser(sign_in.protect(rota.web.app(store, authorize=sign_in.authorize)))


def test_the_token_is_exchanged_for_a_cookie(store: rota.Store) -> None:
    browser = signed(store)
    assert browser.get("/jobs").status_code == 403
    assert browser.get("/jobs?token=wrong").status_code == 403
    assert browser.get("/jobs", headers={"Cookie": "rota-8300=wrong"}).status_code == 403
    exchanged = browser.get("/jobs?queue=a%2Fb&token=right", follow_redirects=False)
    assert exchanged.headers["Location"] == "/jobs?queue=a%2Fb"
    cookie = exchanged.headers["Set-Cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=lax" in cookie
    assert browser.get("/jobs").status_code == 200
    assert browser.send_form("/do/pause", **FORM).status_code == 303


def test_the_redirect_stays_on_this_host(store: rota.Store) -> None:
    answer = signed(store).get(f"{HOME}//evil.example/?token=right", follow_redirects=False)
    assert answer.headers["Location"] == "/evil.example/"


def test_the_owner_of_the_token_may_be_a_reader_only(store: rota.Store) -> None:
    browser = signed(store, changes=False)
    browser.get("/jobs?token=right")
    assert browser.get("/jobs").status_code == 200
    assert browser.send_form("/do/pause", **FORM).status_code == 403


def test_the_page_works_without_a_token_in_static_files(store: rota.Store) -> None:
    assert signed(store).get("/static/rota.css").status_code == 200

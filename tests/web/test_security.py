"""Authentication, authorization, CSRF protection and security headers."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest
from starlette.authentication import BaseUser, UnauthenticatedUser
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse
from starlette.websockets import WebSocketDisconnect

import rota
import rota.web
from rota.web.proxy import with_prefix
from rota.web.routes import GET_ROUTES
from rota.web.security import TokenAuth, is_loopback

from .conftest import BASE_URL, Client

TOKEN = "0123456789abcdef"
FORM = {"queue": "mails"}


def is_paused(store: rota.Store) -> bool:
    return store.queue("mails").stats().paused


def test_a_reader_cannot_change_anything(make_client: Callable[..., Client], store: rota.Store) -> None:
    client = make_client()
    assert client.get("/jobs").status_code == 200
    assert "Pause queue" not in client.get("/jobs?queue=mails").text
    response = client.submit("/actions/pause", **FORM)
    assert response.status_code == 403
    assert "Nothing was changed" in response.text
    assert not is_paused(store)


@pytest.mark.parametrize("options", [{}, {"authorize": None}, {"authorize": True}])
def test_authorize_is_required(store: rota.Store, options: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match="authorize"):
        rota.web.app(store, **options)


def test_a_refusal_reveals_nothing(make_client: Callable[..., Client], store: rota.Store) -> None:
    store.queue("secret").enqueue(1)
    client = make_client(authorize=lambda request, action: False)
    for path in ("/jobs", "/schedules", "/search?q=secret"):
        response = client.get(path)
        assert response.status_code == 403
        assert "secret" not in response.text
        assert store.url not in response.text


@pytest.mark.parametrize("answer", [RedirectResponse("/login"), UnauthenticatedUser()])
def test_truthy_objects_do_not_grant_access(
    make_client: Callable[..., Client], store: rota.Store, answer: object
) -> None:
    store.queue("secret").enqueue(1)
    client = make_client(authorize=lambda request, action: answer)
    with pytest.raises(TypeError, match="authorize must return True or False"):
        client.get("/jobs")
    with pytest.raises(TypeError, match="authorize must return True or False"):
        client.submit("/actions/pause", **FORM)
    assert not is_paused(store)


@pytest.mark.parametrize(("status", "headers"), [(401, {"WWW-Authenticate": "Basic"}), (303, {"Location": "/login"})])
def test_authorize_can_ask_for_a_login(
    make_client: Callable[..., Client], status: int, headers: dict[str, str]
) -> None:
    def authorize(request: Request, action: str) -> bool:
        raise HTTPException(status, headers=headers)

    response = make_client(authorize=authorize).get("/jobs", follow_redirects=False)

    assert (response.status_code, {name: response.headers.get(name) for name in headers}) == (status, headers)


def test_a_sync_authorize_stays_off_the_event_loop(make_client: Callable[..., Client]) -> None:
    def authorize(request: Request, action: str) -> bool:
        with pytest.raises(RuntimeError, match="no running event loop"):
            asyncio.get_running_loop()
        return True

    assert make_client(authorize=authorize).get("/jobs").status_code == 200


def test_a_user_without_a_name_is_audited_by_address(store: rota.Store) -> None:
    dashboard = rota.web.app(store, authorize=lambda request, action: True)

    async def site(scope: Any, receive: Any, send: Any) -> None:
        await dashboard({**scope, "user": BaseUser()}, receive, send)

    assert Client(site).submit("/actions/pause", **FORM).status_code == 303
    assert [entry.who for entry in store.audit_log()] == ["127.0.0.1"]


def test_authorize_is_called_for_each_action(make_client: Callable[..., Client], store: rota.Store) -> None:
    asked = []

    async def authorize(request: Request, action: str) -> bool:
        asked.append(action)
        return action in ("read", "pause")

    client = make_client(authorize=authorize)
    store.queue("mails").enqueue(1)
    page = client.get("/jobs?queue=mails").text
    assert "Pause queue" in page
    assert "Delete" not in page
    assert client.submit("/actions/purge", **FORM).status_code == 403
    assert store.queue("mails").stats().pending == 1
    assert client.submit("/actions/pause", **FORM).status_code == 303
    assert is_paused(store)
    assert {"read", "purge", "pause"} <= set(asked)


def test_read_permission_guards_every_page(make_client: Callable[..., Client]) -> None:
    client = make_client(authorize=lambda request, action: action != "read")
    for path in GET_ROUTES:
        assert client.get(path.replace("{id:int}", "1")).status_code == 403
    assert client.submit("/actions/pause", **FORM).status_code == 403


@pytest.mark.parametrize(
    "headers",
    [
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Sec-Fetch-Site": "cross-site", "Origin": BASE_URL},
        {"Origin": "http://127.0.0.1:8000"},
        {"Origin": "http://evil-127.0.0.1"},
        {"Origin": "http://127.0.0.1.evil.example"},
        {"Origin": "null"},
        {"Origin": "http://["},
        {},
    ],
)
def test_cross_origin_forms_are_rejected(client: Client, store: rota.Store, headers: dict[str, str]) -> None:
    response = client.post("/actions/pause", data=FORM, headers=headers)
    assert response.status_code == 403
    assert not is_paused(store)


def test_origin_header_is_the_csrf_fallback(client: Client, store: rota.Store) -> None:
    client.post("/actions/pause", data=FORM, headers={"Origin": BASE_URL})
    assert is_paused(store)


def test_every_response_has_security_headers(client: Client, store: rota.Store) -> None:
    responses = [
        client.get(path) for path in ("/jobs", "/static/rota.css", "/nothing", "/jobs/1", "/jobs?queue=a&state=x")
    ]
    store.close()
    responses.append(client.get("/jobs"))
    assert [response.status_code for response in responses] == [200, 200, 404, 404, 400, 503]
    for response in responses:
        policy = response.headers["Content-Security-Policy"]
        assert policy.startswith("default-src 'self';")
        assert "unsafe" not in policy
        assert {"base-uri 'none'", "form-action 'self'", "frame-ancestors 'none'", "object-src 'none'"} <= set(
            policy.split("; ")
        )
        assert response.headers["Referrer-Policy"] == "same-origin"
        assert response.headers["X-Content-Type-Options"] == "nosniff"
        assert response.headers["X-Frame-Options"] == "DENY"
    assert [response.headers["Cache-Control"] for response in responses] == ["no-store", "no-cache", *["no-store"] * 4]


# Token authentication


def token_client(store: rota.Store, prefix: str = "", **options: Any) -> Client:
    auth = TokenAuth(**{"port": 8300, "read_only": False, "token": TOKEN} | options)
    return Client(with_prefix(prefix, auth.protect(rota.web.app(store, authorize=auth.authorize))))


def test_token_is_exchanged_for_a_cookie(store: rota.Store) -> None:
    client = token_client(store)
    assert client.get("/jobs").status_code == 403
    assert client.get("/jobs?token=wrong").status_code == 403
    assert client.get("/jobs", headers={"Cookie": "rota-8300=wrong"}).status_code == 403
    exchanged = client.get(f"/jobs?queue=a%2Fb&token={TOKEN}", follow_redirects=False)
    assert exchanged.headers["Location"] == "/jobs?queue=a%2Fb"
    cookie = exchanged.headers["Set-Cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=lax" in cookie
    assert client.get("/jobs").status_code == 200
    assert client.submit("/actions/pause", **FORM).status_code == 303


@pytest.mark.parametrize("prefix", ["/user/ada@example.com", "/ops[eu]", "/ops(eu)", "/my%20ops"])
def test_urls_match_the_path_of_the_cookie(store: rota.Store, prefix: str) -> None:
    """A browser sends the cookie only to URLs that spell the prefix in the same way."""
    signed_in = token_client(store, prefix).get(f"/jobs?token={TOKEN}", follow_redirects=False)
    cookie, *attributes = signed_in.headers["Set-Cookie"].split("; ")
    assert f"Path={prefix}" in attributes

    page = token_client(store, prefix).get("/jobs", headers={"Cookie": cookie}).raise_for_status().text
    assert page.count('="/') == page.count(f'="{prefix}/') > 0


@pytest.mark.parametrize("guess", ["", TOKEN[:-1], f"{TOKEN}0", TOKEN.upper(), "pässword"])
def test_only_the_exact_token_signs_in(store: rota.Store, guess: str) -> None:
    assert token_client(store).get("/jobs", params={"token": guess}).status_code == 403


def test_token_is_compared_in_constant_time(store: rota.Store) -> None:
    with patch("secrets.compare_digest", wraps=secrets.compare_digest) as compare:
        token_client(store).get("/jobs?token=guess")
    compare.assert_any_call(b"guess", TOKEN.encode())


def test_token_needs_16_characters(store: rota.Store) -> None:
    with pytest.raises(ValueError, match="has 15 characters, but needs at least 16"):
        token_client(store, token=TOKEN[:15])


def test_each_dashboard_generates_another_token() -> None:
    assert TokenAuth(port=8300, read_only=False).token != TokenAuth(port=8300, read_only=False).token


def test_changing_the_token_signs_everyone_out(store: rota.Store) -> None:
    """Nor can an attacker use a cookie from a dashboard of their own."""
    old, restarted, new = token_client(store), token_client(store), token_client(store, token=TOKEN[::-1])
    old.get(f"/?token={TOKEN}")
    restarted.cookies = new.cookies = old.cookies
    assert [client.get("/jobs").status_code for client in (restarted, new)] == [200, 403]


def test_dashboards_on_two_ports_keep_their_own_cookies(store: rota.Store) -> None:
    first, second = token_client(store), token_client(store, port=8301, token=TOKEN[::-1])
    first.get(f"/?token={TOKEN}")
    second.cookies = first.cookies
    second.get(f"/?token={TOKEN[::-1]}")
    first.cookies = second.cookies
    assert [client.get("/jobs").status_code for client in (first, second)] == [200, 200]


@pytest.mark.parametrize(("prefix", "path"), [("", "/"), ("/ops/rota", "/ops/rota")])
def test_the_cookie_covers_the_dashboard_and_nothing_else(store: rota.Store, prefix: str, path: str) -> None:
    client = token_client(store, prefix)
    client.get(f"{prefix}/queues/detail?queue=mails&token={TOKEN}")
    assert [cookie.path for cookie in client.cookies.jar] == [path]


def test_websockets_are_refused(store: rota.Store) -> None:
    with pytest.raises(WebSocketDisconnect), token_client(store).websocket_connect(f"/?token={TOKEN}"):
        pass


def test_the_cookie_is_not_the_token_and_expires(store: rota.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    session = token_client(store).get(f"/?token={TOKEN}", follow_redirects=False).cookies["rota-8300"]

    def status(cookie: str) -> int:
        return token_client(store).get("/jobs", headers={"Cookie": f"rota-8300={cookie}"}).status_code

    assert TOKEN not in session
    assert [status(cookie) for cookie in (session, TOKEN, f"9{session}", "")] == [200, 403, 403, 403]
    assert token_client(store).get(f"/jobs?token={session}").status_code == 403
    next_month = time.time() + 30 * 86_400
    monkeypatch.setattr(time, "time", lambda: next_month)
    assert status(session) == 403


@pytest.mark.parametrize(
    ("headers", "is_secure"),
    [
        ({}, False),
        ({"X-Forwarded-Proto": "http"}, False),
        ({"X-Forwarded-Proto": "https, http"}, True),
        ({"X-Forwarded-Proto": "HTTPS"}, True),
        ({"Forwarded": 'for=10.1.2.3;proto="https"'}, True),
        ({"Forwarded": "For=10.1.2.3;Proto=https"}, True),
    ],
)
def test_the_cookie_is_secure_behind_an_https_proxy(
    store: rota.Store, headers: dict[str, str], is_secure: bool
) -> None:
    response = token_client(store).get(f"/?token={TOKEN}", headers=headers, follow_redirects=False)
    assert ("Secure" in response.headers["Set-Cookie"]) == is_secure


def test_the_cookie_is_secure_over_https(store: rota.Store) -> None:
    response = token_client(store).get(f"https://127.0.0.1/?token={TOKEN}", follow_redirects=False)
    assert "Secure" in response.headers["Set-Cookie"]


def test_sign_in_is_not_an_open_redirect(store: rota.Store) -> None:
    answer = token_client(store).get(f"{BASE_URL}//evil.example/?token={TOKEN}", follow_redirects=False)
    assert answer.headers["Location"] == "/evil.example/"


def test_token_can_be_read_only(store: rota.Store) -> None:
    client = token_client(store, read_only=True)
    client.get(f"/jobs?token={TOKEN}")
    assert client.get("/jobs").status_code == 200
    assert client.submit("/actions/pause", **FORM).status_code == 403


@pytest.mark.parametrize(("user", "who"), [("ada", "ada"), (None, "127.0.0.1")])
def test_audit_log_names_the_tokens_user_or_else_the_address(store: rota.Store, user: str | None, who: str) -> None:
    client = token_client(store, user=user)
    client.get(f"/?token={TOKEN}")
    client.submit("/actions/pause", **FORM)
    assert [entry.who for entry in store.audit_log()] == [who]


def test_only_loopback_hosts_are_local() -> None:
    hosts = ["localhost", "127.0.0.2", "::1", "0.0.0.0", "::", "", "10.1.2.3", "localhost.evil.example"]
    assert list(filter(is_loopback, hosts)) == hosts[:3]


def test_static_files_need_no_token(store: rota.Store) -> None:
    assert token_client(store).get("/static/rota.css").status_code == 200

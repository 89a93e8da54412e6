"""Authentication, authorization, CSRF protection and security headers."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from starlette.authentication import UnauthenticatedUser
from starlette.requests import Request
from starlette.responses import RedirectResponse

import rota
import rota.web
from rota.web.routes import GET_ROUTES
from rota.web.security import TokenAuth

from .conftest import BASE_URL, Client

FORM = {"queue": "mails"}


def is_paused(store: rota.Store) -> bool:
    return store.queue("mails").stats().paused


def test_default_is_read_only_on_localhost(make_client: Callable[..., Client], store: rota.Store) -> None:
    client = make_client()
    assert client.get("/jobs").status_code == 200
    assert "Pause queue" not in client.get("/jobs?queue=mails").text
    response = client.submit("/actions/pause", **FORM)
    assert response.status_code == 403
    assert "Nothing was changed" in response.text
    assert not is_paused(store)


@pytest.mark.parametrize(
    ("host", "client", "headers"),
    [
        ("http://shop.example", "127.0.0.1", {}),
        (BASE_URL, "10.1.2.3", {}),
        (BASE_URL, "127.0.0.1", {"X-Forwarded-For": "10.1.2.3"}),
    ],
)
def test_default_rejects_remote_and_proxied_requests(
    store: rota.Store, host: str, client: str, headers: dict[str, str]
) -> None:
    store.queue("secret").enqueue(1)
    client = Client(rota.web.app(store), base_url=host, client=client)
    for path in ("/jobs", "/schedules", "/search?q=secret"):
        response = client.get(path, headers=headers)
        assert response.status_code == 403
        assert "authorize" in response.text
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
        assert response.headers["Referrer-Policy"] == "same-origin"
    assert responses[0].headers["Cache-Control"] == "no-store"


# Token authentication


def token_client(store: rota.Store, read_only: bool = False) -> Client:
    auth = TokenAuth(port=8300, read_only=read_only, token="right")
    return Client(auth.protect(rota.web.app(store, authorize=auth.authorize)))


def test_token_is_exchanged_for_a_cookie(store: rota.Store) -> None:
    client = token_client(store)
    assert client.get("/jobs").status_code == 403
    assert client.get("/jobs?token=wrong").status_code == 403
    assert client.get("/jobs", headers={"Cookie": "rota-8300=wrong"}).status_code == 403
    exchanged = client.get("/jobs?queue=a%2Fb&token=right", follow_redirects=False)
    assert exchanged.headers["Location"] == "/jobs?queue=a%2Fb"
    cookie = exchanged.headers["Set-Cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=lax" in cookie
    assert client.get("/jobs").status_code == 200
    assert client.submit("/actions/pause", **FORM).status_code == 303


def test_sign_in_is_not_an_open_redirect(store: rota.Store) -> None:
    answer = token_client(store).get(f"{BASE_URL}//evil.example/?token=right", follow_redirects=False)
    assert answer.headers["Location"] == "/evil.example/"


def test_token_can_be_read_only(store: rota.Store) -> None:
    client = token_client(store, read_only=True)
    client.get("/jobs?token=right")
    assert client.get("/jobs").status_code == 200
    assert client.submit("/actions/pause", **FORM).status_code == 403


def test_static_files_need_no_token(store: rota.Store) -> None:
    assert token_client(store).get("/static/rota.css").status_code == 200

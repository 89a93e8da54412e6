"""Authentication, CSRF protection and security headers."""

from __future__ import annotations

import hmac
import secrets
import time
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from urllib.parse import urlencode

from starlette.authentication import SimpleUser
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

Authorize = Callable[[Request, str], bool | Awaitable[bool]]

_SECURITY_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; object-src 'none'"
    ),
    # With "no-referrer", browsers would submit forms with "Origin: null".
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}
_MIN_TOKEN_LENGTH = 16
_SESSION_SECONDS = 7 * 86_400


def with_security_headers(app: ASGIApp) -> ASGIApp:
    """Add the security and cache headers to every response."""

    async def middleware(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(_SECURITY_HEADERS)
                # Only static files have an ETag, and may be cached.
                headers["Cache-Control"] = "no-cache" if "etag" in headers else "no-store"
            await send(message)

        await app(scope, receive, send_with_headers)

    return middleware


def check_csrf(request: Request) -> None:
    """Reject a form that was submitted from another origin."""
    site, origin = request.headers.get("sec-fetch-site"), request.headers.get("origin", "")
    # Browsers send Sec-Fetch-Site only over HTTPS and to localhost.
    is_same_origin = site == "same-origin" if site else origin.partition("://")[2] == request.headers.get("host")
    if not is_same_origin:
        raise HTTPException(
            403,
            f"CSRF check failed: the form came from {origin or 'an unknown origin'}. Nothing was changed. "
            "If you use a reverse proxy, make sure that it forwards the Host header.",
        )


def check_token(token: str | None, name: str) -> None:
    """Refuse a token that is short enough to be guessed."""
    if token and len(token) < _MIN_TOKEN_LENGTH:
        raise ValueError(
            f"{name} has {len(token)} characters, but needs at least {_MIN_TOKEN_LENGTH}: use the output of "
            "`openssl rand -hex 24`"
        )


def has_bearer_token(request: Request, token: str | None) -> bool:
    """Return whether a request carries this token in its `Authorization` header."""
    return bool(token) and _is_equal(request.headers.get("authorization", ""), f"Bearer {token}")


def is_loopback(host: str | None) -> bool:
    """Return whether a host is `localhost` or a loopback address."""
    try:
        return host == "localhost" or ip_address(host or "").is_loopback
    except ValueError:
        return False


class TokenAuth:
    """The authentication used by `rota web`: a token in the URL is exchanged for a signed cookie that expires.

    Args:
        port: The server's port. It is part of the cookie name, because all ports of a host share their cookies.
        read_only: Deny every action except reading.
        token: The secret. Defaults to a random one.
        user: The name for the audit log. Defaults to the client's address.

    Raises:
        ValueError: If the token is short enough to be guessed.
    """

    def __init__(self, *, port: int, read_only: bool, token: str | None = None, user: str | None = None) -> None:
        check_token(token, "ROTA_WEB_TOKEN")
        self.token = token or secrets.token_urlsafe(24)
        self._cookie = f"rota-{port}"
        self._read_only = read_only
        self._user = None if user is None else SimpleUser(user)

    def authorize(self, request: Request, action: str) -> bool:
        """Check the cookie. Pass this method to `rota.web.app`."""
        expires_at, _, signature = request.cookies.get(self._cookie, "").partition(".")
        if not _is_equal(signature, self._sign(expires_at)) or int(expires_at) < time.time():
            raise HTTPException(403, "To sign in, open the URL that `rota web` printed, including its token.")
        return action == "read" or not self._read_only

    def protect(self, app: ASGIApp) -> ASGIApp:
        """Wrap an app in the middleware that exchanges the token for the cookie."""

        async def middleware(scope: Scope, receive: Receive, send: Send) -> None:
            if scope["type"] == "http" and _is_equal(Request(scope).query_params.get("token", ""), self.token):
                await self._sign_in(Request(scope))(scope, receive, send)
            else:
                await app({**scope, "user": self._user}, receive, send)

        return middleware

    def _sign(self, text: str) -> str:
        return hmac.new(self.token.encode(), text.encode(), "sha256").hexdigest()

    def _sign_in(self, request: Request) -> Response:
        query = urlencode([(name, value) for name, value in request.query_params.multi_items() if name != "token"])
        # Two leading slashes would redirect to another host.
        path = "/" + request.scope["path"].lstrip("/")
        response = RedirectResponse(f"{path}?{query}" if query else path, 303)
        expires_at = str(int(time.time()) + _SESSION_SECONDS)
        response.set_cookie(
            self._cookie,
            f"{expires_at}.{self._sign(expires_at)}",
            path=request.scope.get("root_path") or "/",
            httponly=True,
            samesite="lax",  # With "strict", links from other sites would appear signed out.
            secure=_is_https(request),
        )
        return response


def _is_equal(given: str, secret: str) -> bool:
    return secrets.compare_digest(given.encode(), secret.encode())


def _is_https(request: Request) -> bool:
    """Return whether the browser uses HTTPS. Anyone may claim so, because that only restricts their own cookie."""
    forwarded = request.headers.get("forwarded", "").replace('"', "").lower()
    protocol = request.headers.get("x-forwarded-proto", "").lower()
    return request.url.scheme == "https" or protocol.startswith("https") or "proto=https" in forwarded

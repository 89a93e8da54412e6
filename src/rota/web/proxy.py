"""Support for reverse proxies that serve the dashboard under a path prefix."""

from __future__ import annotations

from starlette.types import ASGIApp, Receive, Scope, Send

from rota.web.routes import GET_ROUTES

_TOP_LEVEL_SEGMENTS = {"static", *(path.split("/")[1] for path in GET_ROUTES)}


def with_prefix(prefix: str, app: ASGIApp) -> ASGIApp:
    """Serve an app under `prefix`, whether or not the proxy strips it from requests."""

    async def middleware(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            path = scope["path"]
            has_prefix = f"{path}/".startswith(f"{prefix}/") and path.split("/")[1] not in _TOP_LEVEL_SEGMENTS
            if has_prefix:
                path = path.removeprefix(prefix) or "/"
            scope = {**scope, "root_path": prefix, "path": prefix + path}
        await app(scope, receive, send)

    return middleware

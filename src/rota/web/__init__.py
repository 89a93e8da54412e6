"""The web page: ``rota web``, or ``rota.web.app(store)`` in a program that uses FastAPI or Starlette."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

try:
    import jinja2  # noqa: F401
    from starlette.applications import Starlette
    from starlette.requests import Request
    from starlette.routing import Mount, Route
    from starlette.staticfiles import StaticFiles
    from starlette.types import ASGIApp
except ImportError as error:
    raise ImportError(f"rota.web needs the package {error.name}: pip install 'rota[web]'") from error

from rota.app import App
from rota.client._async.store import AsyncStore
from rota.client._sync.store import Store
from rota.client.records import JobRecord
from rota.web import security
from rota.web.frame import Frame
from rota.web.views import PAGES
from rota.web.views.actions import act

__all__ = ["app"]


def app(
    store: str | Store | AsyncStore | App,
    *,
    authorize: Callable[[Request, str], bool | Awaitable[bool]] | None = None,
    redact: Callable[[JobRecord], Any] | None = None,
) -> ASGIApp:
    """Return the web page of a store as an ASGI app, which can be mounted behind any path.

    ``store`` is an opened store, or a URL or a ``rota.App``, whose store is opened at the first request.

    ``authorize(request, action)`` says who may do what. The action is ``"read"``, or the name of a command, such as
    ``"redrive"`` or ``"cancel"``. Without it, only browsers on the same machine can read, and nothing can be changed.
    ``redact(job)`` returns what is shown of a payload. By default, all of it is shown on the page of its job.
    """
    frame = Frame(store, authorize or security.only_read_here, redact)
    static = StaticFiles(directory=Path(__file__).with_name("static"))
    routes = [Route(path, frame.endpoint(view)) for path, view in PAGES.items()]
    routes.append(Route("/do/{action}", frame.endpoint(act), methods=["POST"]))
    inner = Starlette(routes=[*routes, Mount("/static", static)], exception_handlers=frame.exception_handlers)
    return security.with_headers(inner)

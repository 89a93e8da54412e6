"""What all pages have in common: who may see them, the frame around them, and errors."""

from __future__ import annotations

import asyncio
import inspect
import json
import re
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, cached_property, partial
from http import HTTPStatus
from typing import Any, TypeVar, cast
from urllib.parse import quote, unquote, urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from rota import errors
from rota.app import App
from rota.client._async.store import AsyncStore
from rota.client._sync.store import Store
from rota.client.records import JobRecord
from rota.client.session import DEFAULT_URL
from rota.core import rules, units, validation
from rota.core.redaction import masked, place_of
from rota.tasks.binding import Binding
from rota.web import texts
from rota.web.security import Authorize

T = TypeVar("T")

NAVIGATION = {
    "Now": "/",
    "Jobs": "/jobs",
    "Failures": "/failures",
    "Workers": "/workers",
    "Schedules": "/schedules",
    "Log": "/log",
}
_ENGINES = {"sqlite": "SQLite", "postgresql": "PostgreSQL", "postgres": "PostgreSQL"}
_NOTICE = "rota-notice"
# Browsers ignore longer cookies.
_LONGEST_NOTICE = 3_500


@dataclass
class Page:
    """What a view returns: a template, the title of the tab, and the values for the template."""

    template: str
    title: str
    values: Mapping[str, Any] = field(default_factory=dict)
    live: bool = True
    """Whether the page refreshes itself."""
    status: int = 200
    section: str | None = None
    """The path of the link in the navigation that is marked. By default, the beginning of the page's own path."""


class Context:
    """A request, and what views need to answer it."""

    def __init__(self, frame: Frame, request: Request) -> None:
        self.request = request
        self._frame = frame
        self.path = request.scope["path"].removeprefix(request.scope.get("root_path", "")) or "/"
        """The path of the page, without the prefix."""

    @cached_property
    def store(self) -> AsyncStore:
        """The opened store."""
        return self._frame.binding.store.as_async()

    @cached_property
    def now(self) -> float:
        """The time of the store in POSIX seconds, the same for the whole page."""
        opened = self._frame.binding.opened
        return time.time() if opened is None else units.seconds(opened.session.engine.now())

    @property
    def url(self) -> str:
        """The URL of the store, without its password."""
        return masked(self._frame.binding.address[0])

    @property
    def place(self) -> str:
        """The full path of the file of the store, or its server and database."""
        return place_of(self._frame.binding.address[0])

    def get(self, name: str) -> str | None:
        """Return a value of the address, or ``None`` if it is missing or empty."""
        try:
            return validation.optional_name(self.request.query_params.get(name) or None, name)
        except ValueError as error:
            raise HTTPException(400, f"The address is wrong: {error}.") from None

    def text(self, name: str) -> str | None:
        """Return a value of the address that may be longer than a name, such as an error."""
        return self.request.query_params.get(name) or None

    def number(self, name: str) -> int | None:
        """Return a whole number of the address, or ``None`` if it is missing or empty."""
        text = self.get(name)
        if text is not None and not re.fullmatch(r"[0-9]{1,18}", text):
            raise HTTPException(400, f"The address is wrong: {name} must be a whole number, not {text}.")
        return None if text is None else int(text)

    def link(self, path: str, /, **query: Any) -> str:
        """Return the address of a page, also behind a prefix. Names belong into the query, because they may be ``..``.

        Values that are ``None`` are left out.
        """
        given = urlencode({name: value for name, value in query.items() if value is not None}, quote_via=quote)
        return f"{self.request.scope.get('root_path', '')}{quote(path)}{given and '?'}{given}"

    def here(self, **changes: Any) -> str:
        """Return the address of this page with other values in its query."""
        return self.link(self.path, **dict(self.request.query_params) | changes)

    @property
    def user(self) -> str:
        """Who sends the request, for the log. Authentication middleware of Starlette says it, or else the address."""
        user, client = self.request.scope.get("user"), self.request.client
        return getattr(user, "display_name", "") or (client.host if client else "unknown")

    def set_notice(self, response: Response, text: str, command: str) -> None:
        """Let the next page say what was done, and with which command."""
        notice = quote(json.dumps([text, command]))
        if len(notice) > _LONGEST_NOTICE:
            notice = quote(json.dumps([f"{text[:200]}…", None]))
        response.set_cookie(_NOTICE, notice, max_age=60, path=self.link("/"), httponly=True, samesite="lax")

    def take_notice(self, response: Response) -> None:
        """Show a notice only once."""
        if _NOTICE in self.request.cookies:
            response.delete_cookie(_NOTICE, path=self.link("/"), httponly=True, samesite="lax")

    @property
    def notice(self) -> tuple[str, str | None] | None:
        """What was done before this page, and the command that does the same."""
        try:
            text, command = json.loads(unquote(self.request.cookies.get(_NOTICE, "")))
        except (ValueError, TypeError):
            return None
        return text, command

    async def remember(self, name: str, read: Callable[[], Awaitable[T]]) -> T:
        """Return what ``read`` returns. All open pages share it, and read it again after a while.

        That is ten times as long as reading takes, so a large store has no more to do when many people look at it.
        """
        found = self._frame.remembered.get(name)
        started_at = time.monotonic()
        if found is None or found[0] < started_at:
            value = await read()
            finished_at = time.monotonic()
            found = self._frame.remembered[name] = finished_at + 10 * (finished_at - started_at), value
        return cast(T, found[1])

    async def may(self, action: str) -> bool:
        """Return whether the user may do this, see ``rota.web.app``."""
        answer: Any = self._frame.authorize(self.request, action)
        if inspect.isawaitable(answer):
            answer = await answer
        if answer and answer is not True:
            # A redirection to a sign-in page, or the object of an anonymous user, would allow everything.
            raise TypeError(f"authorize must return True or False, got {answer!r:.80}")
        return bool(answer)

    @property
    def redact(self) -> Callable[[JobRecord], Any] | None:
        """What is shown of a payload, see ``rota.web.app``."""
        return self._frame.redact


@cache
def _templates() -> Environment:
    """Return the templates. All apps of a process share them, because compiling them takes a while."""
    environment = Environment(
        loader=PackageLoader("rota.web"), autoescape=True, undefined=StrictUndefined, trim_blocks=True
    )
    environment.filters |= {name: getattr(texts, name) for name in ("number", "counted", "span")}
    environment.globals |= {"navigation": NAVIGATION, "find_culprit": _find_culprit, "DEFAULT_URL": DEFAULT_URL}
    return environment


def _find_culprit(reason: str, jobs: Sequence[int]) -> int | None:
    """Return the dead job that has paused its group, if this is the reason and it is one of the ``jobs``."""
    found = rules.DIED.search(reason)
    return int(found[1]) if found and int(found[1]) in jobs else None


View = Callable[[Context], Awaitable[Page | Response]]


class Frame:
    """The frame of all pages of one store."""

    def __init__(
        self,
        store: str | Store | AsyncStore | App,
        authorize: Authorize,
        redact: Callable[[JobRecord], Any] | None,
    ) -> None:
        self._app = store if isinstance(store, App) else App(store)
        self.authorize = authorize
        self.redact = redact
        self.remembered: dict[str, tuple[float, Any]] = {}
        """Until when what a function has returned is shown; see ``Context.remember``."""
        kinds: tuple[type[Exception], ...] = (HTTPException, errors.RotaError, Exception)
        self.exception_handlers: Mapping[Any, Any] = dict.fromkeys(kinds, self._answer_error)

    @property
    def binding(self) -> Binding:
        """The store, which is opened when it is first used."""
        return self._app._registry.binding

    def endpoint(self, view: View) -> Callable[[Request], Awaitable[Response]]:
        """Return the function that answers the requests for a view."""

        async def answer(request: Request) -> Response:
            context = Context(self, request)
            if not await context.may("read"):
                raise HTTPException(403, "You may not see this page.")
            await self.binding.open()
            try:
                page = await view(context)
            except errors.EngineUnavailable as error:
                if error.lasting:
                    # Such as a file that was replaced. The next request opens the store again, unless it was given.
                    await asyncio.to_thread(self.binding.close)
                raise
            return self.render(context, page) if isinstance(page, Page) else page

        return answer

    def render(self, context: Context, page: Page) -> Response:
        """Return a page with its frame, or without it for a refresh."""
        is_refresh = "hx-request" in context.request.headers
        template = _templates().get_template(page.template)
        text = template.render(
            page.values,
            asset=lambda name: context.link(f"/static/{name}"),
            context=context,
            frame="refresh.html" if is_refresh else "frame.html",
            here=context.here(),
            is_live=page.live and context.get("paused") is None,
            link=context.link,
            moment=partial(texts.moment, now=context.now),
            now=context.now,
            page=page,
            relative=partial(texts.relative, now=context.now),
            section=f"/{(page.section or context.path).split('/')[1]}",
            store_name=_describe(context.url),
        )
        response = HTMLResponse(text, page.status)
        if not is_refresh:
            context.take_notice(response)
        return response

    def _answer_error(self, request: Request, error: Exception) -> Response:
        status, title, advice = _explain(error)
        # After a 503 the page tries again, and shows what was asked for when the store answers.
        is_live = status == 503 and request.method == "GET"
        page = Page("error.html", title, {"advice": advice}, is_live, status)
        if isinstance(error, errors.EngineUnavailable) and isinstance(error.__cause__, FileNotFoundError):
            page = replace(page, template="first.html", title="No jobs yet")
        return self.render(Context(self, request), page)


def _explain(error: Exception) -> tuple[int, str, str]:
    """Return the status, the title and the text of the page for an error."""
    if isinstance(error, HTTPException):
        title = {403: "This is not allowed", 404: "Not found", 405: "Nothing was changed"}
        detail = "" if error.detail == HTTPStatus(error.status_code).phrase else error.detail
        return error.status_code, title.get(error.status_code, "This does not work"), detail
    if isinstance(error, errors.RotaError):
        return 503, "The store does not answer", str(error)
    return 500, "This page has failed", "The log of the server says why. Please report it as a fault of Rota."


def _describe(url: str) -> str:
    """Return the name of a database and its engine, such as ``shop · PostgreSQL``."""
    scheme, _, place = url.partition("?")[0].partition(":")
    name = unquote(re.split("[/@]", place)[-1])
    return " · ".join(filter(None, [name, _ENGINES.get(scheme, scheme)]))

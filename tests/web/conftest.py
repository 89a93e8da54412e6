"""An HTTP client for the dashboard of an in-memory store."""

from __future__ import annotations

import html
import re
from collections.abc import Callable, Iterator
from html.parser import HTMLParser
from typing import Any

import pytest
from starlette.testclient import TestClient

import rota
import rota.web
from rota.testing import ManualClock

BASE_URL = "http://127.0.0.1"


def read_only(request: object, action: str) -> bool:
    return action == "read"


def visible_text(page: str) -> str:
    """Strip the tags from a page's body."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", page.partition("</header>")[2])).split())


class _Inputs(HTMLParser):
    """Collects what a browser would submit from the inputs of an action's form."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.fields: dict[str, list[str]] = {}
        self.feed(page.partition('<form id="action"')[2])

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = dict(attrs)
        if tag == "input" and (given.get("type") != "checkbox" or "checked" in given):
            self.fields.setdefault(str(given["name"]), []).append(given.get("value") or "")


class Client(TestClient):
    """Sends requests from localhost."""

    def __init__(self, app: Any, *, base_url: str = BASE_URL, client: str = "127.0.0.1") -> None:
        super().__init__(app, base_url=base_url, client=(client, 50_000))

    def text(self, url: str) -> str:
        """Return a page's visible text."""
        return visible_text(self.get(url).raise_for_status().text)

    def link(self, url: str, label: str) -> str | None:
        """Return the target of a page's first link with this label."""
        match = re.search(rf'href="([^"]*)">{label}<', self.get(url).text)
        return match and html.unescape(match[1])

    def job_ids(self, url: str) -> list[int]:
        """Return the IDs in a job list."""
        return [int(id) for id in re.findall(r'<tr id="job-(\d+)"', self.get(url).raise_for_status().text)]

    def submit(self, path: str, **fields: object) -> Any:
        """Post a same-origin form, without following the redirect."""
        return self.post(path, data=fields, headers={"Sec-Fetch-Site": "same-origin"}, follow_redirects=False)

    def save(self, page: Any, **typed: object) -> Any:
        """Fill in the form of a confirmation page, and submit it."""
        return self.submit(page.url.path, **_Inputs(page.text).fields | typed)

    def perform(self, action: str, **fields: Any) -> str:
        """Confirm an action, and return the text of the next page."""
        self.get(f"/actions/{action}", params=fields).raise_for_status()
        return self.text(self.submit(f"/actions/{action}", **fields).headers["Location"])


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_700_000_040)  # 22:14:00 UTC


@pytest.fixture
def store(clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open("memory://", clock=clock) as opened:
        yield opened


@pytest.fixture
def make_client(store: rota.Store) -> Callable[..., Client]:
    """Create a client for a new dashboard, with the given options of `rota.web.app`. By default, it is read-only."""
    return lambda authorize=read_only, **options: Client(rota.web.app(store, authorize=authorize, **options))


@pytest.fixture
def client(make_client: Callable[..., Client]) -> Client:
    """A client with every permission."""
    return make_client(authorize=lambda request, action: True)


@pytest.fixture
def read(make_client: Callable[..., Client]) -> Callable[[str], str]:
    """Read a page's text from a new dashboard, so that it is never cached."""
    return lambda url: make_client().text(url)

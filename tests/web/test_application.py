"""Behaviour that all pages share: escaping, links, auto-refresh and errors."""

from __future__ import annotations

import html
import re
from pathlib import Path

import pytest

import rota
import rota.web
from rota.web.proxy import with_prefix
from support.dashboard import XSS, Shop, store_hostile_text

from .conftest import Client, read_only, visible_text


def test_every_page_renders_on_every_engine(url: str) -> None:
    with rota.open(url) as store:
        client = Client(rota.web.app(store, authorize=read_only))
        for page in Shop(store).all_urls():
            assert client.get(page).status_code == 200, page


@pytest.mark.long
@pytest.mark.parametrize("text", [XSS, "..", "a/../b?c=d#e&f=%2F+g h", "--{{ url }}", "ü" * 255], ids=range(5))
def test_hostile_text_is_escaped_and_breaks_no_link(store: rota.Store, text: str) -> None:
    client = Client(with_prefix("/ops", rota.web.app(store, authorize=lambda request, action: True)))
    links = set()
    for url in store_hostile_text(store, text):
        page = client.get(url).text
        assert text in visible_text(page), url
        assert "<script>alert" not in page
        links |= {html.unescape(link) for link in re.findall(r'href="([^"#]*)"', page)}

    for link in links:
        assert link.startswith("/ops/")
        assert ".." not in link.partition("?")[0]
        assert "<script>alert" not in client.get(link).raise_for_status().text


def test_auto_refresh_returns_a_fragment_and_can_be_turned_off(client: Client) -> None:
    fragment = client.get("/queues", headers={"HX-Request": "true"}).text

    assert fragment.strip().startswith("<title>Queues · Rota</title>")
    assert "<header" not in fragment
    assert "hx-get" in client.get("/queues/groups?queue=mails&paused=1").text
    assert "hx-get" not in client.get(client.link("/queues", "Turn off auto-refresh")).text


def test_unavailable_store_gives_a_503_that_retries(client: Client, store: rota.Store) -> None:
    store.close()
    response = client.get("/jobs?queue=mails")

    assert response.status_code == 503
    assert 'hx-get="/jobs?queue=mails"' in response.text


def test_missing_sqlite_file_is_shown_once_it_exists(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/rota.db"
    client = Client(rota.web.app(f"{url}?create=false", authorize=read_only))
    response = client.get("/")
    assert response.status_code == 503
    assert "does not exist yet" in response.text
    assert not list(tmp_path.iterdir())

    with rota.open(url) as store:
        store.queue("mails").enqueue(1)
    assert "mails" in client.text("/")


@pytest.mark.parametrize(
    ("url", "status", "text"),
    [
        ("/jobs?path=1&self=1&changes=1&query=1", 200, "No matching jobs"),
        ("/jobs?after=x", 400, "after must be an integer, got 'x'"),
        ("/jobs?state=lost", 400, "state must be one of"),
        ("/jobs?queue=a%01", 400, "control characters"),
        ("/failures?error=%00", 400, "control characters"),
        ("/tasks?range=1y", 400, "range must be one of 1h, 1d, 7d"),
        ("/queues/detail", 400, "queue is required"),
        ("/actions/purge?queue=a&cause=b&as_of=nan", 400, "finite number"),
        ("/jobs/99", 404, "Job #99 was not found"),
        ("/schedules/detail?name=a", 404, "Schedule a does not exist"),
    ],
)
def test_url_validation(client: Client, url: str, status: int, text: str) -> None:
    response = client.get(url)

    assert response.status_code == status
    assert text in visible_text(response.text)

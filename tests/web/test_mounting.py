"""Mounting the dashboard in other applications."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import unquote

import pytest
from fastapi import FastAPI
from starlette.applications import Starlette
from starlette.routing import Mount
from starlette.types import Receive, Scope, Send

import rota
import rota.web
from rota.web.proxy import with_prefix
from support.links import CRAFTED_SEGMENTS, targets
from support.wait import until

from .conftest import Client, read_only


@pytest.mark.parametrize("framework", ["fastapi", "starlette"])
def test_urls_include_the_mount_prefix(store: rota.Store, framework: str) -> None:
    page = rota.web.app(store, authorize=lambda request, action: True)
    if framework == "fastapi":
        app = FastAPI()
        app.mount("/ops/rota", page)
        client = Client(app)
    else:
        client = Client(Starlette(routes=[Mount("/ops/rota", page)]))
    for url in ("/ops/rota/jobs", "/ops/rota/nothing", "/ops/rota/actions/pause?queue=mails"):
        text = client.get(url).text
        assert 'href="/ops/rota/jobs"' in text
        assert text.count('="/') == text.count('="/ops/rota/')
    done = client.submit("/ops/rota/actions/pause", queue="mails")
    assert done.headers["Location"] == "/ops/rota/queues/detail?queue=mails"
    assert "Path=/ops/rota/" in done.headers["Set-Cookie"]


@pytest.mark.parametrize("route", ["/actions/resume?queue=mails&all=1", "/jobs", "/nothing"])
def test_path_parameter_cannot_lead_out_of_the_mount(store: rota.Store, route: str) -> None:
    site = FastAPI()
    site.mount("/t/{tenant}/rota", rota.web.app(store, authorize=lambda request, action: True))

    async def server(scope: Scope, receive: Receive, send: Send) -> None:
        """Decode the path once, as a real server does. The test client decodes it twice."""
        await site(scope | {"path": unquote(scope["raw_path"])}, receive, send)

    def targets_in_mount(tenant: str) -> list[str]:
        page = Client(server).get(f"/t/{tenant}/rota{route}").text
        return [re.sub("^/t/[^/]+/rota/", "mount/", target) for target in targets(page)]

    expected = targets_in_mount("acme")
    assert {"mount/static/rota.js", "mount/search", "mount/jobs"} <= set(expected)
    for tenant in CRAFTED_SEGMENTS:
        assert targets_in_mount(tenant) == expected, tenant


@pytest.mark.parametrize(("prefix", "path"), [("/rota", ""), ("/rota", "/rota"), ("/ops/jobs", ""), ("/jobs", "")])
def test_proxy_may_strip_or_keep_the_prefix(store: rota.Store, prefix: str, path: str) -> None:
    client = Client(with_prefix(prefix, rota.web.app(store, authorize=lambda request, action: True)))
    for page, title in {"/": "No jobs yet", "/jobs": "Jobs", "/audit": "Audit log"}.items():
        text = client.get(path + page).text
        assert f"<title>{title}" in text
        assert text.count('="/') == text.count(f'="{prefix}/')
    assert client.get(f"{path}/static/rota.css").status_code == 200


def test_store_is_opened_on_the_first_request(tmp_path: Path) -> None:
    file = tmp_path / "jobs.db"
    for target in (rota.App(f"sqlite:///{file}"), f"sqlite:///{file}"):
        client = Client(rota.web.app(target, authorize=read_only))
        assert not file.exists()
        assert client.get("/jobs").status_code == 200
        assert file.exists()
        if isinstance(target, rota.App):
            target.close()
        file.unlink()


def test_replaced_sqlite_file_is_reopened(tmp_path: Path) -> None:
    file = tmp_path / "jobs.db"
    client = Client(rota.web.app(f"sqlite:///{file}", authorize=read_only))
    assert client.get("/jobs?queue=mails").status_code == 200
    file.unlink()
    with rota.open(f"sqlite:///{file}") as store:
        store.queue("mails").enqueue("new", name="send_receipt")

        # The engine checks the file periodically.
        until(lambda: "send_receipt" in client.get("/jobs?queue=mails").text)


def test_invalid_store_is_rejected() -> None:
    with pytest.raises(TypeError, match="store"):
        rota.web.app(42, authorize=read_only)  # type: ignore[arg-type]

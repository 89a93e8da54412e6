"""The web page inside other applications."""

from __future__ import annotations

from pathlib import Path

import pytest
from fastapi import FastAPI
from starlette.applications import Starlette
from starlette.routing import Mount

import rota
import rota.web
from rota.web.proxies import behind
from support.wait import until

from .conftest import Browser


@pytest.mark.parametrize("framework", ["fastapi", "starlette"])
def test_all_addresses_have_the_prefix(store: rota.Store, framework: str) -> None:
    page = rota.web.app(store, authorize=lambda request, action: True)
    if framework == "fastapi":
        app = FastAPI()
        app.mount("/ops/rota", page)
        browser = Browser(app)
    else:
        browser = Browser(Starlette(routes=[Mount("/ops/rota", page)]))
    for address in ("/ops/rota/jobs", "/ops/rota/nothing", "/ops/rota/do/pause?queue=mails"):
        text = browser.get(address).text
        assert 'href="/ops/rota/jobs"' in text
        assert text.count('="/') == text.count('="/ops/rota/')
    done = browser.send_form("/ops/rota/do/pause", queue="mails")
    assert done.headers["Location"] == "/ops/rota/jobs?queue=mails"
    assert "Path=/ops/rota/" in done.headers["Set-Cookie"]


@pytest.mark.parametrize(("prefix", "path"), [("/rota", ""), ("/rota", "/rota"), ("/ops/jobs", ""), ("/jobs", "")])
def test_a_proxy_may_strip_the_prefix_or_leave_it(store: rota.Store, prefix: str, path: str) -> None:
    browser = Browser(behind(prefix, rota.web.app(store, authorize=lambda request, action: True)))
    for page, title in {"/": "No jobs yet", "/jobs": "Queues", "/log": "Log"}.items():
        text = browser.get(path + page).text
        assert f"<title>{title}" in text
        assert text.count('="/') == text.count(f'="{prefix}/')
    assert browser.get(f"{path}/static/rota.css").status_code == 200


def test_an_app_or_a_url_is_opened_at_the_first_request(tmp_path: Path) -> None:
    file = tmp_path / "jobs.db"
    for target in (rota.App(f"sqlite:///{file}"), f"sqlite:///{file}"):
        browser = Browser(rota.web.app(target))
        assert not file.exists()
        assert browser.get("/jobs").status_code == 200
        assert file.exists()
        if isinstance(target, rota.App):
            target.close()
        file.unlink()


def test_a_file_that_was_replaced_is_opened_again(tmp_path: Path) -> None:
    file = tmp_path / "jobs.db"
    browser = Browser(rota.web.app(f"sqlite:///{file}"))
    assert browser.get("/jobs?queue=mails").status_code == 200
    file.unlink()
    with rota.open(f"sqlite:///{file}") as store:
        store.queue("mails").enqueue("new", name="send_receipt")

        # The engine looks once in a while whether the file is the same.
        until(lambda: "send_receipt" in browser.get("/jobs?queue=mails").text)


def test_other_things_are_no_store() -> None:
    with pytest.raises(TypeError, match="store"):
        rota.web.app(42)  # type: ignore[arg-type]

"""The dashboard as a Django view."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest
from django.core.handlers.base import BaseHandler
from django.test import Client, override_settings
from django.urls import re_path

import rota
from rota.contrib.django import web
from support.links import CRAFTED_SEGMENTS, targets
from support.wait import WAIT_TIMEOUT

from .project import project


@pytest.mark.long
def test_the_dashboard_works_behind_a_login(tmp_path: Path) -> None:
    """Under WSGI and ASGI. The site has users, so its settings differ from those of the other tests."""
    site = Path(__file__).with_name("web_site.py")
    done = subprocess.run(
        [sys.executable, site], cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_TIMEOUT, check=False
    )
    assert done.stdout == "all pages as expected\n", done.stderr


def test_link_cannot_choose_the_mount_prefix() -> None:
    route = "/actions/resume"
    with rota.open("memory://") as store:

        class Urls:
            urlpatterns = (re_path(r"^rota/(.*)", web.view(store, authorize=lambda request, action: True)),)

        def visit(path: str) -> list[str]:
            return targets(Client().get(f"/rota{path}?queue=mails&all=1").content.decode())

        with override_settings(ROOT_URLCONF=Urls, ALLOWED_HOSTS=["testserver"]):
            expected = visit(route)
            assert {f"/rota{route}", "/rota/static/rota.js"} <= set(expected)

            # The pattern's match ends at a newline. These links pad it to the length of the route at their end.
            detour = quote("\n/../../../../rota/actions/purge?", safe="")
            paths = [f"/{padding}{detour}{route}" for padding in ("_" * len(route), route)]
            # No other character reaches the prefix under this pattern, so these lead to a 404 page.
            for segment in CRAFTED_SEGMENTS:
                paths += [f"/{segment}{route}", f"{route}{segment}"]
            for path in paths:
                assert set(visit(path)) <= set(expected), path


def test_atomic_requests_of_any_database_leave_the_dashboard_out(tmp_path: Path) -> None:
    """On SQLite, that block can hold the lock that the dashboard's actions need."""
    with project(f"sqlite:///{tmp_path}/project.db") as site:
        site.connection.settings_dict["ATOMIC_REQUESTS"] = True
        view = web.view()
        assert BaseHandler().make_view_atomic(view) is view

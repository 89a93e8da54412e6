"""An operator who works through the CLI or through the dashboard, on every engine."""

from __future__ import annotations

import html
import itertools
import re
import sys
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import click
import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

import rota
import rota.web
from rota.cli import main
from rota.cli.context import CliContext
from rota.testing import ManualClock
from web.conftest import Client, visible_text


class Request(NamedTuple):
    """One action, as a command line and as the dashboard's URL."""

    command: str
    action: str
    fields: dict[str, Any]


class Report(NamedTuple):
    """What an operator was told. There is no `confirmation` if the CLI did not ask."""

    confirmation: str | None
    message: str


Operator = Callable[..., Report]
"""Takes a request, and optionally what happens while its confirmation is shown."""


ENGINES = ("memory", "sqlite", "postgresql", "valkey")


def spread_over_engines(seeds: range) -> list[Any]:
    """Return pairs of an engine and a seed: the first seed on every engine, and each of the others on one."""
    pairs = [*itertools.product(ENGINES, seeds[:1]), *zip(itertools.cycle(reversed(ENGINES)), seeds[1:])]
    return [pytest.param(*pair, marks=[] if pair == ("sqlite", seeds[0]) else [pytest.mark.long]) for pair in pairs]


@pytest.fixture(params=ENGINES)
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_700_000_040)


@pytest.fixture
def store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as opened:
        yield opened


@pytest.fixture(params=["cli", "http"])
def operator(request: pytest.FixtureRequest) -> Operator:
    chosen: Operator = request.getfixturevalue(f"{request.param}_operator")
    return chosen


@pytest.fixture
def cli_operator(store: rota.Store, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Operator:
    """Run commands on the test's own store, which has a manual clock and may be in memory."""
    monkeypatch.setattr(CliContext, "store", store)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)

    def operate(request: Request, meanwhile: Callable[[], None] = lambda: None) -> Report:
        prompts = []

        def confirm(prompt: str, err: bool) -> bool:
            prompts.append(f"{capsys.readouterr().err}{prompt}")
            meanwhile()
            return True

        monkeypatch.setattr(click, "confirm", confirm)
        capsys.readouterr()
        main(request.command.split())
        return Report(next(iter(prompts), None), "".join(capsys.readouterr()))

    return operate


def mounted(target: rota.Store | rota.App, authorize: Callable[[Any, str], bool]) -> Client:
    """Return a client for a site that has the dashboard at /ops."""
    return Client(Starlette(routes=[Mount("/ops", rota.web.app(target, authorize=authorize))]))


def form_fields(page: str) -> dict[str, list[str]]:
    """Return what a browser would submit from a confirmation page."""
    fields: dict[str, list[str]] = {}
    for name, value in re.findall(r'<input (?:type="hidden" )?name="(\w+)" value="([^"]*)"', page):
        fields.setdefault(name, []).append(html.unescape(value))
    return fields


@pytest.fixture
def http_operator(store: rota.Store) -> Operator:
    """Submit forms to a mounted dashboard, with only the permission that each needs."""
    permissions = {"read"}
    client = mounted(store, lambda request, action: action in permissions)

    def operate(request: Request, meanwhile: Callable[[], None] = lambda: None) -> Report:
        path = f"/ops/actions/{request.action}"
        page = client.get(path, params=request.fields).text
        meanwhile()
        fields = request.fields | form_fields(page)
        assert client.submit(path, **fields).status_code == 403
        permissions.add(request.action)
        response = client.submit(path, **fields)
        permissions.remove(request.action)
        result = client.get(response.headers["Location"]) if response.status_code == 303 else response
        return Report(visible_text(page), visible_text(result.text))

    return operate

"""A real browser, and a live dashboard.

The browser is the `chromium` on `PATH`. axe-core, which checks accessibility, comes from npm into pytest's cache.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from playwright.sync_api import Browser, BrowserContext, Page, expect, sync_playwright

import rota
import rota.web
from rota.testing import ManualClock

from .server import serve

AXE = "axe-core@4.14.1"
# Report CSP violations immediately, so that navigating away does not lose them.
_REPORT_CSP_VIOLATIONS = """addEventListener("securitypolicyviolation", (event) =>
    reportViolation(`${event.violatedDirective} forbids ${event.blockedURI} on ${location}: ${event.sample}`))"""


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    program = shutil.which("chromium")
    assert program, "no chromium on PATH: install it (Debian: apt install chromium)"
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program)
        yield browser
        browser.close()


@pytest.fixture
def new_context(browser: Browser, site: str) -> Iterator[Callable[..., BrowserContext]]:
    """Create isolated browser contexts. A CSP violation or a JavaScript error fails the test."""
    problems: list[str] = []
    with ExitStack() as stack:

        def open_context(**options: Any) -> BrowserContext:
            context = browser.new_context(**{"base_url": site, "viewport": {"width": 1280, "height": 900}, **options})
            stack.callback(context.close)
            context.expose_function("reportViolation", problems.append)
            context.add_init_script(_REPORT_CSP_VIOLATIONS)
            context.on("weberror", lambda error: problems.append(str(error.error)))
            return context

        yield open_context
    assert not problems


@pytest.fixture
def page(new_context: Callable[..., BrowserContext]) -> Page:
    """A desktop-sized tab."""
    return new_context().new_page()


@pytest.fixture
def clock() -> ManualClock:
    """A frozen clock, so that pages can be compared."""
    return ManualClock(1_700_000_050)


@pytest.fixture
def store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as store:
        yield store


@pytest.fixture
def engine() -> str:
    """These tests cover the UI, so one engine is enough."""
    return "sqlite"


@pytest.fixture
def site(store: rota.Store) -> Iterator[str]:
    """The URL of a dashboard that allows every action."""
    with serve(rota.web.app(store, authorize=lambda request, action: True)) as site:
        yield site


@pytest.fixture(scope="session")
def axe(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> str:
    """The source of axe-core."""
    cache = getattr(request.config, "cache", None)
    folder = Path(cache.mkdir("axe")) if cache is not None else tmp_path_factory.mktemp("axe")
    source = folder / "axe.min.js"
    if not source.exists():
        # Other xdist workers may be installing it concurrently.
        with TemporaryDirectory(dir=folder) as staging:
            subprocess.run(
                ["npm", "install", "--no-audit", "--no-fund", "--prefix", staging, AXE], check=True, timeout=300
            )
            Path(staging, "node_modules", "axe-core", "axe.min.js").replace(source)
    return source.read_text()

"""A browser without a screen: requests to the web page of a store in memory."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from starlette.testclient import TestClient

import rota
import rota.web
from rota.core.models import NewMetric, WorkerReport
from rota.testing import ManualClock

HOME = "http://127.0.0.1"


def report(store: rota.Store, queue: str, done: int = 0, **more: object) -> None:
    """Let a worker tell what became of its jobs."""
    about = {"host": "blue", "version": "1", "process": 7, "queues": [queue], "concurrency": 5, "busy": 0}
    tally = NewMetric(queue, None, done, 0, 0, 1_000)
    store.session.engine.monitoring.report(
        WorkerReport(f"worker-{queue}", json.dumps(about | {"running": []} | more), [queue], [tally])
    )


class Browser(TestClient):
    """Requests from the same machine. ``post`` sends the headers of a browser."""

    def __init__(self, app: Any, *, base_url: str = HOME, client: str = "127.0.0.1") -> None:
        super().__init__(app, base_url=base_url, client=(client, 50_000), raise_server_exceptions=True)

    def send_form(self, path: str, site: str = "same-origin", **fields: object) -> Any:
        """Send a form as a page of this ``site`` does, and return the response without following it."""
        return self.post(path, data=fields, headers={"Sec-Fetch-Site": site}, follow_redirects=False)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_700_000_000)


@pytest.fixture
def store(clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open("memory://", clock=clock) as opened:
        yield opened


@pytest.fixture
def visit(store: rota.Store) -> Callable[..., Browser]:
    """Return a function that opens a browser on the web page with these options."""

    def open_page(**options: Any) -> Browser:
        return Browser(rota.web.app(store, **options))

    return open_page


@pytest.fixture
def browser(visit: Callable[..., Browser]) -> Browser:
    """A browser whose user may do everything."""
    return visit(authorize=lambda request, action: True)

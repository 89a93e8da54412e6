"""The recipes in the guide to retries."""

from __future__ import annotations

import asyncio
import http.client
import re
import socket
import urllib.error
import urllib.request
from collections.abc import Callable

import httpx2
import pytest
import requests

import rota
from support.wait import WAIT_TIMEOUT

from .helpers import DOCS, Load, read_inline_code, run_to_the_end


def get_with_urllib(url: str) -> None:
    try:
        with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT) as response:
            response.read()
    except urllib.error.HTTPError as error:
        error.close()
        raise


CLIENTS: dict[str, Callable[[str], object]] = {
    "Requests": lambda url: requests.get(url, timeout=WAIT_TIMEOUT).raise_for_status(),
    "HTTPX": lambda url: httpx2.get(url, timeout=WAIT_TIMEOUT, verify=False).raise_for_status(),
    "urllib": get_with_urllib,
}


@pytest.mark.parametrize("client", CLIENTS)
def test_the_retry_filters_cover_the_errors_of_http_clients(load: Load, receiver: str, client: str) -> None:
    page = (DOCS / "guides/retries.md").read_text(encoding="utf-8")
    # Both the client's own row and any example for all clients.
    filters = re.findall(rf"^\| {client} \| `(.*)` \|$", page, re.MULTILINE)
    filters += re.findall(r"^@app\.task\(.*?((?:retry|fail)_on=.*)\)$", page, re.MULTILINE)
    assert len(filters) >= 2

    for option in filters:
        app = rota.App()

        @app.task(**eval(f"dict({option})", {"requests": requests, "httpx": httpx2, "http": http}))
        def fetch(url: str) -> None:
            CLIENTS[client](url)

        with app.testing() as jobs, socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            for url in (f"http://127.0.0.1:{refusing.getsockname()[1]}", f"{receiver}/503", f"{receiver}/truncated"):
                fetch.enqueue(url)
            app.drain(raises=False)

            assert [job.attempts for job in jobs.records("pending")] == [1, 1, 1], option


def test_the_httpx_filter_retries_requests_that_fail_together(load: Load) -> None:
    (option,) = read_inline_code("guides/retries.md", r"retry_on=httpx\.\w+")
    app = rota.App()

    @app.task(**eval(f"dict({option})", {"httpx": httpx2}))
    async def fetch_all(url: str) -> None:
        async def fetch() -> None:
            with httpx2.Client(timeout=WAIT_TIMEOUT, verify=False) as client:
                # This blocks, so all three fail before the task group can cancel any.
                client.get(url)

        async with asyncio.TaskGroup() as group:
            for _ in range(3):
                group.create_task(fetch())

    with app.testing() as jobs, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        result = fetch_all.enqueue(f"http://127.0.0.1:{refusing.getsockname()[1]}")
        run_to_the_end(app, jobs)
        job = result.record()

    assert (job.state, job.attempts) == ("dead", 3)
    assert all("(3 sub-exceptions)" in failure.error for failure in job.failures)


def test_the_retry_function_does_not_wait_days_after_a_network_error(load: Load) -> None:
    recipe = load("guides/retries.md", "def dunning", until="^@app")

    assert recipe.dunning(1, requests.ConnectionError()) is None

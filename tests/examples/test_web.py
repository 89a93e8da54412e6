"""A web application and its worker: two processes, and real HTTP."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from support.ports import reserve_port

from .programs import Example, Response, http, until

APP = "uvicorn app:app --port 8000"
WORKER = "rota worker app"


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql"])
def test_the_worker_builds_requested_reports(
    example: Callable[[str], Example], engine: str, request: pytest.FixtureRequest
) -> None:
    web = example("web")
    if engine == "postgresql":
        web.environment["ROTA_URL"] = request.getfixturevalue("postgres_url")
    port = reserve_port()
    site = f"http://127.0.0.1:{port}/reports"
    app = web.start(APP, "--log-level", "warning", instead=str(port))

    def order(title: str, *numbers: int, **headers: str) -> Response:
        body = json.dumps({"title": title, "numbers": numbers}).encode()
        return http(site, body=body, headers={"Content-Type": "application/json"} | headers)

    def show(id: str) -> Any:
        return json.loads(http(f"{site}/{id}").text)

    headers = {"Idempotency-Key": "june"}
    response = until(lambda: order("June", 1, 2, 6, **headers))
    assert response.status == 202, response
    june = json.loads(response.text)["id"]
    assert show(june) == {"state": "pending", "result": None}

    worker = web.start(WORKER)
    others = [json.loads(order(f"report {number}", number).text)["id"] for number in range(30)]
    until(lambda: all(show(id)["state"] == "done" for id in (june, *others)))
    assert show(june)["result"] == {"title": "June", "mean": 3.0}
    assert [show(id)["result"]["mean"] for id in others] == list(range(30))
    assert order("June", 1, 2, 6, **headers) == response
    assert order("empty").status == 422
    assert http(f"{site}/1").status == http(f"{site}/{june}x").status == 404

    assert worker.stop() == 0
    assert "Traceback" not in worker.output
    # uvicorn ends with the signal that stopped it.
    assert app.stop() in (0, -15)
    assert app.output == ""

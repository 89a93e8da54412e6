"""The Sentry integration, with the real SDK and a real worker."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from support.scripts import run_python, write_files

# Not imported by the tasks' module, so child processes have to find it by themselves.
MONITORING = """
import json
import rota.contrib.sentry, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from shop import app

class FileTransport(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            with open("events.jsonl", "a") as file:
                file.write(json.dumps(event) + "\\n")

sentry_sdk.init(
    "http://key@127.0.0.1/1", transport=FileTransport, auto_enabling_integrations=False, integrations=[%s]
)
rota.contrib.sentry.install(app)
"""
SHOP = """
import asyncio, os, threading, time
import rota, sentry_sdk

app = rota.App("sqlite:///shop.db", task_defaults={"max_attempts": 2, "backoff": 0, "fail_on": PermissionError})
app.queue("default", concurrency=1)
app.on_success(lambda job, result: sentry_sdk.set_user({"id": "set by a hook"}))

def work(what):
    sentry_sdk.add_breadcrumb(category="shop", message=what)
    if what != "anonymous":
        sentry_sdk.set_user({"id": what})
    errors = {
        "anonymous": KeyError("missing"),
        "fail_on": PermissionError("denied"),
        "fail": rota.Fail("invalid"),
        "unpicklable": ValueError(threading.Lock()),
    }
    if what in errors:
        raise errors[what]
    if what == "waits":
        if rota.current_job().attempts == 1:
            raise ConnectionError
        try:
            rota.current_job().sleep("rest", 3600)
        finally:
            raise PermissionError("only logged, because the job is suspended")
    if what == "recovers" and rota.current_job().attempts == 1:
        raise ConnectionError

@app.task
def in_thread(what): work(what)

@app.task
async def on_loop(what): work(what)

@app.task(processes=True)
def in_process(what): work(what)

@app.task
def drained(what): work(what)

@app.task
def saga(what): rota.current_job().step("work", work, what)

@app.task(processes=True)
def saga_in_process(what): saga(what)

@app.task(timeout=0.05, max_attempts=1)
async def hangs(): await asyncio.sleep(60)

@app.task(processes=True, max_attempts=1)
def crashes(): os._exit(1)

def main():
    kinds = ["ada", "anonymous", "recovers", "fail_on", "fail", "unpicklable"]
    app.enqueue_many(drained.item(what) for what in kinds)
    app.drain(raises=False)
    app.enqueue_many([in_thread.item("waits"), in_process.item("waits")])
    tasks = (in_thread, on_loop, in_process, saga, saga_in_process)
    app.enqueue_many(task.item(what) for task in tasks for what in kinds)
    app.enqueue_many([hangs.item(), crashes.using(priority=-1).item()])
    app.run(burst=True)
"""


@pytest.fixture(
    scope="module",
    params=["", pytest.param("LoggingIntegration(event_level=40)", marks=pytest.mark.long)],
    ids=["default", "log-events"],
)
def events(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[Any]]:
    """The events of one worker run, by task."""
    directory: Path = tmp_path_factory.mktemp("sentry")
    write_files(directory, {"shop.py": SHOP, "monitoring.py": MONITORING % request.param})
    run_python(directory, "-c", "import monitoring, shop; shop.main()")
    by_task: dict[str, list[Any]] = {}
    for event in map(json.loads, (directory / "events.jsonl").read_text().splitlines()):
        by_task.setdefault(event["tags"]["rota.task"], []).append(event)
    return by_task


def summary(event: Any) -> tuple[str, str | None, list[str]]:
    crumbs = [crumb["message"] for crumb in event["breadcrumbs"]["values"] if crumb.get("category") == "shop"]
    return event["exception"]["values"][-1]["type"], event.get("user", {}).get("id"), crumbs


def test_each_dead_letter_is_reported_once_with_only_its_own_data(events: dict[str, list[Any]]) -> None:
    for task in ("in_thread", "on_loop", "in_process", "drained", "saga", "saga_in_process"):
        assert sorted(map(summary, events[task]), key=str) == [
            ("Fail", "fail", ["fail"]),
            ("KeyError", None, ["anonymous"]),
            ("PermissionError", "fail_on", ["fail_on"]),
            ("ValueError", "unpicklable", ["unpicklable"]),
        ], task
        for event in events[task]:
            assert event["exception"]["values"][-1]["stacktrace"]["frames"][-1]["function"] == "work", task
    for task, error in {"hangs": "TimeoutError", "crashes": "WorkerLost"}.items():
        assert [summary(event) for event in events[task]] == [(error, None, [])]


@pytest.mark.long
def test_worker_reports_for_a_child_that_has_no_sentry_client(tmp_path: Path) -> None:
    installed = SHOP + "import rota.contrib.sentry; rota.contrib.sentry.install(app)"
    write_files(tmp_path, {"shop.py": installed, "monitoring.py": MONITORING % ""})
    run_python(tmp_path, "-c", "import monitoring, shop; shop.in_process.enqueue('fail'); shop.app.run(burst=True)")
    assert json.loads((tmp_path / "events.jsonl").read_text())["tags"]["rota.task"] == "in_process"

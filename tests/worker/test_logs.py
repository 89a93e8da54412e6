"""The worker's log events."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker.observability.logs import log
from support.wait import FOREVER, until
from support.workers import MEMORY, HandlerApp, WorkerThread, as_style, counts, logged

SECRET = "hunter2-hunter2"


def test_field_values_cannot_forge_log_lines(caplog: pytest.LogCaptureFixture) -> None:
    log(logging.WARNING, "lease_lost", queue="q", error="first\nsecond\x1b[2J", long="x" * 10_000)
    (record,) = caplog.records
    assert record.getMessage().isprintable()
    assert len(record.getMessage()) < 500
    assert (record.__dict__["event"], record.__dict__["error"]) == ("lease_lost", "first\nsecond\x1b[2J")


async def run_beside_a_server(worker: HandlerApp) -> None:
    """Start a worker as an ASGI lifespan would, and let it fail before it is awaited."""
    task = asyncio.create_task(worker.arun(signals=False))
    await asyncio.wait([task])
    with pytest.raises(RuntimeError, match="no tasks"):
        await task


def test_embedded_worker_logs_its_failure(store: rota.Store, caplog: pytest.LogCaptureFixture) -> None:
    asyncio.run(run_beside_a_server(HandlerApp(store)))
    (record,) = caplog.records
    assert (record.levelname, record.__dict__["event"]) == ("ERROR", "worker_failed")
    assert "this app has no tasks" in caplog.text


@pytest.mark.parametrize("error", [OSError, SystemExit])
@pytest.mark.parametrize("style", ["sync", "async"])
@MEMORY
def test_broken_log_filter_does_not_affect_jobs(
    store: rota.Store, running: Callable[..., WorkerThread], style: str, error: type[BaseException]
) -> None:
    worker, queue = HandlerApp(store), store.queue("q", max_attempts=1)

    def handle(payload: Any) -> None:
        raise LookupError(payload)

    def refuse(record: logging.LogRecord) -> bool:
        raise error("the disk is full")

    worker.handles("q")(as_style(style, handle))

    queue.enqueue_many(range(20))
    logger = logging.getLogger("rota.worker")
    logger.addFilter(refuse)
    try:
        run = running(worker)
        until(lambda: queue.stats().dead == 20)
        run.stop()
    finally:
        logger.removeFilter(refuse)


class Refuses:
    """A codec whose errors quote what they refuse."""

    def encode(self, payload: Any) -> str:
        return json.dumps(payload)

    def decode(self, text: str) -> Any:
        value = json.loads(text)
        if "bad" in value:
            raise ValueError(f"cannot read {text}")
        return value


def test_payloads_and_results_are_never_logged(
    store: rota.Store, running: Callable[..., WorkerThread], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    worker, queue = HandlerApp(store, grace=0.05), store.queue("q", keep_done=60, backoff=1000)

    @worker.handles("q", name="go", codec=Refuses(), timeout=0.3, concurrency=50)
    async def handle(payload: Any) -> Any:
        match payload["do"]:
            case "raise":
                raise ValueError("on purpose")
            case "fail":
                raise rota.Fail("on purpose")
            case "snooze":
                raise rota.Snooze(1000)
            case "result":
                return {1, payload["secret"]}
            case "sleep":
                await asyncio.sleep(FOREVER)
        return payload

    for what in ("raise", "fail", "snooze", "result", "sleep", "ok"):
        queue.enqueue({"do": what, "secret": SECRET}, name="go", headers={"a": SECRET}, unique_key=f"{SECRET}-{what}")
    queue.enqueue({"bad": SECRET}, name="go")
    queue.enqueue({"secret": SECRET}, name="nobody knows")
    run = running(worker)
    until(lambda: counts(worker).items() >= {"acked": 1, "retried": 2, "failed": 2, "timed_out": 1}.items())
    run.stop()
    events = {record.__dict__["event"] for record in caplog.records if record.name == "rota.worker"}
    assert events >= {"job_succeeded", "job_failed", "job_dead", "job_released", "unreadable_job", "unknown_task"}
    formatter = logging.Formatter()
    assert [
        text for record in caplog.records if SECRET in (text := formatter.format(record) + repr(vars(record)))
    ] == []


def test_replacing_an_operators_queue_option_is_logged(store: rota.Store, caplog: pytest.LogCaptureFixture) -> None:
    """Contract: L9."""
    store.configure("q", max_running_per_group=7)
    for peak in (2, 2, None):
        worker = HandlerApp(store)
        worker.handles("q", max_running_per_group=peak, on_dead="pause")(lambda payload: None)
        worker.drain()
    (record,) = caplog.records
    assert record.getMessage() == "queue_option_changed queue=q option=max_running_per_group old=7 new=2"
    with pytest.raises(ValueError, match="max_running_per_group"):
        store.queue("q", max_running_per_group=7).enqueue(1)


def test_expired_jobs_are_logged_once(store: rota.Store, caplog: pytest.LogCaptureFixture) -> None:
    store.queue("q").enqueue_many([rota.JobSpec(n, expires=0) for n in range(3)])
    worker = HandlerApp(store)
    worker.handles("q")(lambda payload: None)
    worker.drain()
    worker.drain()
    # The CLI cannot open an in-memory store.
    assert ("rota dead q --url" in caplog.text) == ("memory:" not in repr(store))
    assert [message.partition(" see=")[0] for message in caplog.messages] == ["jobs_expired queue=q count=3"]


@MEMORY
def test_start_up_listing_and_one_line_per_attempt(store: rota.Store, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    app = rota.App(store)

    @app.task(max_attempts=2, backoff=0)
    def divide(number: int) -> float:
        return 1 / number

    app.schedule(3600, divide.item(1), name="hourly")
    app.enqueue_many([divide.item(1), divide.item(0)])
    app.run(burst=True)

    assert "queue_registered queue=default concurrency=10 tasks=[divide]" in caplog.messages
    assert "schedule_registered schedule=hourly when=3600" in caplog.messages
    (succeeded,), (failed,), (dead,) = (logged(caplog, f"job_{name}") for name in ("succeeded", "failed", "dead"))
    assert [event.levelname for event in (succeeded, failed, dead)] == ["INFO", "WARNING", "ERROR"]
    assert succeeded.duration >= 0
    assert failed.exc_info[0] is dead.exc_info[0] is ZeroDivisionError


def test_worker_names_its_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Contract: K17."""
    monkeypatch.chdir(tmp_path)
    caplog.set_level(logging.INFO, "rota")
    run_once(rota.App("sqlite:///jobs.db"))

    assert [record.store for record in logged(caplog, "worker_started")] == [f"sqlite:{tmp_path / 'jobs.db'}"]


def run_once(app: rota.App) -> None:
    app.handler("q")(lambda job: None)
    app.run(burst=True, signals=False)
    app.close()

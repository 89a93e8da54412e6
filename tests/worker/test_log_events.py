"""Log events: each has a row in the documentation, and none of them shows a payload."""

from __future__ import annotations

import asyncio
import json
import logging
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker.logs import log
from support.wait import FOREVER

from .running import Running, Worker, as_style, counts, until

ROOT = Path(__file__).resolve().parents[2]
SECRET = "hunter2-hunter2"


def test_the_documentation_has_all_events_and_no_others() -> None:
    code = "".join(path.read_text() for path in (ROOT / "src" / "rota" / "worker").glob("*.py"))
    page = (ROOT / "docs" / "how-to" / "logs.md").read_text()
    rows = re.findall(r"^\| (`\w+`(?:, `\w+`)*) \| (?:debug|info|warning|error)", page, re.MULTILINE)
    assert {event for row in rows for event in re.findall(r"\w+", row)} == set(
        re.findall(r'log\(\s*[A-Z]+,\s*"(\w+)"', code)
    )


def test_an_event_is_one_line(caplog: pytest.LogCaptureFixture) -> None:
    log(logging.WARNING, "claim_lost", queue="q", error="first\nsecond\x1b[2J", long="x" * 10_000)
    (record,) = caplog.records
    assert record.getMessage().isprintable()
    assert len(record.getMessage()) < 500
    assert (record.__dict__["event"], record.__dict__["error"]) == ("claim_lost", "first\nsecond\x1b[2J")


async def run_beside_a_server(worker: Worker) -> None:
    """Start a worker as the lifespan of a web application does, and let it end before somebody awaits it."""
    task = asyncio.create_task(worker.arun(signals=False))
    await asyncio.wait([task])
    with pytest.raises(RuntimeError, match="no tasks"):
        await task


def test_a_worker_that_fails_beside_a_server_does_not_fail_silently(
    store: rota.Store, caplog: pytest.LogCaptureFixture
) -> None:
    asyncio.run(run_beside_a_server(Worker(store)))
    (record,) = caplog.records
    assert (record.levelname, record.__dict__["event"]) == ("ERROR", "worker_failed")
    assert "this app has no tasks" in caplog.text


@pytest.mark.parametrize("error", [OSError, SystemExit, KeyboardInterrupt])
@pytest.mark.parametrize("style", ["sync", "async"])
@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_log_that_cannot_be_written_harms_no_job(
    store: rota.Store, running: Callable[..., Running], style: str, error: type[BaseException]
) -> None:
    worker, queue = Worker(store), store.queue("q", max_attempts=1)

    def handle(payload: Any) -> None:
        raise LookupError(payload)

    def refuse(record: logging.LogRecord) -> bool:
        raise error("the disk is full")

    worker.handles("q")(as_style(style, handle))

    queue.enqueue_many(range(20))
    logger = logging.getLogger("rota.worker")
    logger.addFilter(refuse)
    try:
        running(worker)
        until(lambda: queue.stats().dead == 20)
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


def test_payloads_are_not_logged(
    store: rota.Store, running: Callable[..., Running], caplog: pytest.LogCaptureFixture
) -> None:
    """Errors are logged as they are, so the functions of this test keep the secret."""
    caplog.set_level(logging.DEBUG)
    worker, queue = Worker(store, grace=0.05), store.queue("q", keep_done=60, backoff=1000)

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
                await worker_sleeps()
        return payload

    async def worker_sleeps() -> None:
        import asyncio

        await asyncio.sleep(FOREVER)

    for what in ("raise", "fail", "snooze", "result", "sleep", "ok"):
        queue.enqueue({"do": what, "secret": SECRET}, name="go", headers={"a": SECRET}, unique_key=f"{SECRET}-{what}")
    queue.enqueue({"bad": SECRET}, name="go")
    queue.enqueue({"secret": SECRET}, name="nobody knows")
    run = running(worker)
    until(lambda: counts(worker) == {"acked": 2, "retried": 2, "failed": 2, "released": 2, "timed_out": 1})
    run.stop()
    events = {record.__dict__["event"] for record in caplog.records if record.name == "rota.worker"}
    assert events >= {"handler_failed", "handler_timed_out", "result_dropped", "unreadable_payload", "unknown_name"}
    formatter = logging.Formatter()
    assert [
        text for record in caplog.records if SECRET in (text := formatter.format(record) + repr(vars(record)))
    ] == []


def test_the_options_of_the_app_replace_those_of_an_operator(
    store: rota.Store, caplog: pytest.LogCaptureFixture
) -> None:
    """When a worker starts. Until then, those of the operator hold. Contract: L9."""
    store.configure("q", max_running_per_group=7)
    for most in (2, 2, None):
        worker = Worker(store)
        worker.handles("q", max_running_per_group=most, on_dead="pause")(lambda payload: None)
        worker.drain()
    (record,) = caplog.records
    assert record.getMessage() == "queue_option_changed queue=q option=max_running_per_group before=7 now=2"
    with pytest.raises(ValueError, match="max_running_per_group"):
        store.queue("q", max_running_per_group=7).enqueue(1)


def test_expired_jobs_are_counted(store: rota.Store, caplog: pytest.LogCaptureFixture) -> None:
    store.queue("q").enqueue_many([rota.JobSpec(n, expires=0) for n in range(3)])
    worker = Worker(store)
    worker.handles("q")(lambda payload: None)
    worker.drain()
    for queue in worker._program.stepper._queues:
        queue.sweep()
        queue.sweep()
    # No command can open a store in memory.
    see = "" if "memory:" in repr(store) else " see='rota dead q'"
    assert [record.getMessage() for record in caplog.records] == [f"jobs_expired queue=q count=3{see}"]

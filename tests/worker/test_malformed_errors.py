"""A job is settled whatever its handler raises. Otherwise it would hold its lease and slot forever."""

from __future__ import annotations

import logging
import weakref
from typing import Any

import pytest

import rota
from support.wait import until
from support.workers import MEMORY, HandlerApp, as_style, record


class _Limited(rota.Retry):
    def __init__(self, status: int) -> None:
        self.status = status


class _Refused(rota.Fail):
    def __init__(self, status: int) -> None:
        self.status = status


class _Closed(rota.Snooze):
    def __init__(self, status: int) -> None:
        self.status = status


def _with(error: Any, **values: Any) -> Any:
    vars(error).update(values)
    return error


@pytest.mark.parametrize(
    ("error", "state", "text"),
    [
        (_Limited(429), "pending", ""),
        (_Refused(403), "dead", ""),
        (_Closed(503), "pending", "no attribute 'delay'"),
        (_with(rota.Retry(), delay="soon"), "pending", "delay must be seconds"),
        (_with(rota.Snooze(1), pause="all"), "pending", "pause must be"),
        (_with(rota.Fail(), reason=403), "pending", "got 403"),
        # A timestamp in milliseconds, mistaken for a delay.
        (rota.Retry(delay=1_800_000_000_000), "pending", ""),
    ],
    ids=str,
)
@pytest.mark.parametrize("style", ["sync", "async"])
@MEMORY
def test_malformed_retry_fail_and_snooze_still_settle_the_job(
    store: rota.Store, running: Any, style: str, error: Exception, state: str, text: str
) -> None:
    worker, queue = HandlerApp(store), store.queue("q", backoff=600)

    def handle(payload: int) -> None:
        raise error

    worker.handles("q", concurrency=1)(as_style(style, handle))
    ids = queue.enqueue_many([1, 2])
    running(worker)
    for job_id in ids:
        until(lambda job_id=job_id: (job := record(queue, job_id)).state == state and job.attempts == 1)
        assert text in (record(queue, job_id).last_error or "")


@pytest.mark.parametrize("style", ["sync", "async"])
@MEMORY
def test_handler_locals_are_freed_before_a_memory_error_is_logged(
    store: rota.Store, running: Any, style: str, caplog: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    held: list[Any] = []

    class Data: ...

    def fill(payload: int) -> None:
        data = Data()
        held.append(weakref.ref(data))
        raise MemoryError

    def track(record: logging.LogRecord) -> bool:
        if record.exc_info:
            held.append(held[0]())
        return True

    worker, queue = HandlerApp(store), store.queue("q", max_attempts=1)
    worker.handles("q")(as_style(style, fill))
    monkeypatch.setattr(caplog.handler, "filters", [track])
    job_id = queue.enqueue(1)
    running(worker)
    until(lambda: record(queue, job_id).state == "dead")
    assert until(lambda: held[1:]) == [None]  # The log follows the settlement.

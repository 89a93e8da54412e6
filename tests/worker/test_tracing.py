"""OpenTelemetry spans around handlers."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import rota
from support.telemetry import Spans, collected_spans, ids
from support.wait import until
from support.workers import HandlerApp, WorkerThread, counts
from worker import process_app

Start = Callable[..., WorkerThread]


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[Spans]:
    """The application collects its spans here."""
    with collected_spans(monkeypatch) as spans:
        yield spans


@pytest.fixture
def store() -> Iterator[rota.Store]:
    """Tracing does not depend on the engine."""
    with rota.open("memory://") as store:
        yield store


@pytest.fixture(params=["step", "run"])
def work(request: pytest.FixtureRequest, running: Start) -> Callable[[HandlerApp, int], None]:
    """Run a number of jobs, either inline or in a real worker."""

    def work(worker: HandlerApp, jobs: int = 1) -> None:
        if request.param == "step":
            assert [worker.drain_one() for _ in range(jobs)] == [True] * jobs
            worker.close()
        else:
            run = running(worker)
            until(lambda: sum(counts(worker).values()) >= jobs)
            run.stop()

    return work


def current_span() -> tuple[int, int]:
    from opentelemetry import trace

    return ids(trace.get_current_span())


def test_jobs_enqueued_by_a_handler_are_children_of_its_span(
    store: rota.Store, spans: Spans, style: str, work: Callable[..., None]
) -> None:
    worker = HandlerApp(store)

    def handle(payload: str) -> None:
        store.queue("next").enqueue(payload)

    async def handle_async(payload: str) -> None:
        await store.as_async().queue("next").enqueue(payload)

    worker.handles("mail")(handle if style == "sync" else handle_async)
    store.queue("mail").enqueue("hello")
    work(worker)

    handled = spans.one("process mail")
    assert [ids(link.context) for link in handled.links] == [ids(spans.one("enqueue mail"))]
    assert ids(spans.one("enqueue next").parent) == ids(handled)


class Odd(Exception):
    """An application error."""


@pytest.mark.parametrize(
    ("error", "error_type"),
    [
        (Odd("why"), f"{Odd.__module__}.Odd"),
        (ValueError("why"), "ValueError"),
        (rota.Retry(delay=1000, reason="why"), "rota.Retry"),
        (rota.Fail("why"), "rota.Fail"),
        (rota.Snooze(1000), None),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else "",
)
def test_span_records_every_exception_except_snooze(
    store: rota.Store, spans: Spans, style: str, work: Callable[..., None], error: Exception, error_type: str | None
) -> None:
    def handle(payload: Any) -> None:
        raise error

    async def handle_async(payload: Any) -> None:
        raise error

    worker = HandlerApp(store)
    worker.handles("mail")(handle if style == "sync" else handle_async)
    store.queue("mail", backoff=1000).enqueue(1)
    work(worker)

    span = spans.one("process mail")
    assert span.attributes.get("error.type") == error_type
    assert span.status.description == (None if error_type is None else f"{type(error).__name__}: why")


def test_span_records_a_timeout(store: rota.Store, spans: Spans, work: Callable[..., None]) -> None:
    worker = HandlerApp(store)

    @worker.handles("mail", timeout=0.05)
    async def handle(payload: Any) -> None:
        await asyncio.Event().wait()

    store.queue("mail", backoff=1000).enqueue(1)
    work(worker)

    assert spans.one("process mail").attributes["error.type"] == "timeout"


def test_cancellation_at_shutdown_is_not_an_error(store: rota.Store, spans: Spans, running: Start) -> None:
    worker = HandlerApp(store, grace=0)

    @worker.handles("mail")
    async def handle(payload: Any) -> None:
        await asyncio.Event().wait()

    store.queue("mail").enqueue(1)
    run = running(worker)
    until(lambda: worker.health().queues[0].running)
    run.stop()

    assert spans.one("process mail").status.is_unset


@pytest.mark.long
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_worker_creates_the_span_for_a_child_process(store: rota.Store, spans: Spans, running: Start) -> None:
    app = process_app.app.bind(store)
    for mode in ("return", "raise"):
        process_app.act.enqueue(mode)
    run = running(app)
    until(lambda: counts(app) == {"acked": 1, "retried": 1})
    run.stop()

    assert {span.attributes.get("error.type") for span in spans.all("process q")} == {None, "LookupError"}


def test_span_around_the_worker_is_not_a_parent(store: rota.Store, spans: Spans) -> None:
    from opentelemetry import trace

    worker = HandlerApp(store)

    @worker.handles("mail")
    async def handle(payload: Any) -> None:
        worker.stop()

    async def main() -> None:
        with trace.get_tracer("app").start_as_current_span("program"):
            await worker.arun()

    store.queue("mail").enqueue(1)
    asyncio.run(main())

    assert spans.one("process mail").parent is None


def test_broken_propagator_does_not_affect_handlers(
    store: rota.Store, spans: Spans, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    from opentelemetry import propagate

    seen: list[Any] = []
    monkeypatch.setattr(propagate, "extract", lambda *args, **kwargs: 1 / 0)
    worker = HandlerApp(store)
    worker.handles("mail")(lambda payload: seen.append(payload))
    store.queue("mail").enqueue(1)

    assert worker.drain() == 1
    assert seen == [1]
    assert {record.name for record in caplog.records} == {"rota.telemetry"}


def test_concurrent_handlers_keep_their_own_spans(store: rota.Store, spans: Spans, running: Start) -> None:
    seen: dict[tuple[str, int], set[tuple[int, int]]] = {}
    worker = HandlerApp(store)

    @worker.handles("async", concurrency=20)
    async def on_the_loop(job: rota.AsyncJob) -> None:
        for _ in range(3):
            seen.setdefault(("async", job.id), set()).add(current_span())
            await asyncio.sleep(0.001)

    @worker.handles("sync", concurrency=5)
    def in_a_thread(job: rota.Job) -> None:
        for _ in range(3):
            seen.setdefault(("sync", job.id), set()).add(current_span())
            time.sleep(0.001)

    for name in ("async", "sync"):
        store.queue(name).enqueue_many(range(40))
    run = running(worker)
    until(lambda: counts(worker).get("acked") == 80)
    run.stop()

    assert seen == {
        (name, int(span.attributes["messaging.message.id"])): {ids(span)}
        for name in ("async", "sync")
        for span in spans.all(f"process {name}")
    }

"""OpenTelemetry spans and trace context propagation."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

import rota
from rota import telemetry
from rota.model.rows import Claim
from support.telemetry import Spans, collected_spans, ids, parent_of

HEADERS = {"traceparent": "00-" + "1" * 32 + "-" + "2" * 16 + "-01"}


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[Spans]:
    with collected_spans(monkeypatch) as spans:
        yield spans


def headers(queue: Any) -> list[dict[str, str]]:
    """Claim all jobs and return their headers."""
    return [job.headers for job in queue.claim_batch("worker", 10)]


def test_enqueue_span_propagates_through_headers(queue: Any, spans: Spans) -> None:
    job_id = queue.enqueue("hello", headers={"mine": "x"})

    span = spans.one("enqueue mail")
    assert (span.kind.name, span.parent, span.status.is_unset) == ("PRODUCER", None, True)
    assert dict(span.attributes) == {
        "messaging.system": "rota",
        "messaging.destination.name": "mail",
        "messaging.operation.name": "enqueue",
        "messaging.operation.type": "send",
        "messaging.message.id": str(job_id),
    }
    (actual,) = headers(queue)
    assert actual.keys() == {"mine", "traceparent"}
    assert parent_of(actual) == ids(span)


def test_bulk_enqueue_has_one_span(queue: Any, spans: Spans) -> None:
    queue.enqueue_many([1, rota.JobSpec(2, headers={"mine": "x"}), 3])

    span = spans.one("enqueue mail")
    assert span.attributes["messaging.batch.message_count"] == 3
    assert [parent_of(actual) for actual in headers(queue)] == [ids(span)] * 3


def test_traced_transport_keeps_object_identity(store: Any, spans: Spans) -> None:
    event = object()
    store.transport("events").publish("ada", event)

    lease = store.transport("events").claim()
    assert lease.event is event
    assert parent_of(lease.job.headers) == ids(spans.one("enqueue events"))


def test_enqueue_span_is_a_child_of_the_current_span(spans: Spans) -> None:
    from opentelemetry import trace

    with rota.open("memory://") as store, trace.get_tracer("app").start_as_current_span("request") as request:
        store.queue("mail").enqueue(1)
        assert trace.get_current_span() is request
    assert ids(spans.one("enqueue mail").parent) == ids(request)


def test_explicit_trace_headers_win(queue: Any, spans: Spans) -> None:
    queue.enqueue(1, headers=HEADERS)
    queue.enqueue_many([rota.JobSpec(2, headers=HEADERS)])

    assert headers(queue) == [HEADERS, HEADERS]


def test_enqueue_error_is_recorded(queue: Any, spans: Spans) -> None:
    queue.enqueue(1, unique_key="k")
    with pytest.raises(rota.DuplicateJob):
        queue.enqueue(2, unique_key="k", on_conflict="raise")

    _, span = spans.all("enqueue mail")
    assert span.attributes["error.type"] == "rota.DuplicateJob"
    assert span.status.description.startswith("DuplicateJob: job 1 of queue 'mail'")
    assert [event.name for event in span.events] == ["exception"]


def test_tracing_is_off_without_a_provider() -> None:
    from opentelemetry import context, propagate

    with rota.open("memory://") as store:
        queue = store.queue("mail")
        queue.enqueue("without")
        token = context.attach(propagate.extract(HEADERS))
        queue.enqueue("with")
        context.detach(token)
        assert headers(queue) == [{}, {}]
        assert not telemetry.is_enabled()


def test_broken_propagator_does_not_fail_the_enqueue(
    queue: Any, spans: Spans, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    from opentelemetry import propagate

    monkeypatch.setattr(propagate, "inject", lambda carrier: 1 / 0)
    queue.enqueue(1)

    assert headers(queue) == [{}]
    assert [record.name for record in caplog.records] == ["rota.telemetry"]


def claim(**options: Any) -> Claim:
    """Claim a job that carries `HEADERS`, unless the options override them."""
    with rota.open("memory://") as store:
        store.queue("mail").enqueue(1, **{"headers": HEADERS, **options})
        job = store.queue("mail").claim_one()
        assert job is not None
        return job.claim


@contextmanager
def processing(job: Claim, error: BaseException | None = None, error_type: str | None = None) -> Iterator[None]:
    span = telemetry.ConsumerSpan("memory:1")
    span.start("mail", job)
    yield
    span.end(error, error_type)


def test_process_span_links_to_the_producer(spans: Spans) -> None:
    from opentelemetry import trace

    job = claim(group="ada", name="welcome")
    with trace.get_tracer("app").start_as_current_span("worker"), processing(job):
        current = trace.get_current_span()

    span = spans.one("process mail")
    assert ids(span) == ids(current)
    assert (span.kind.name, span.parent, span.status.is_unset) == ("CONSUMER", None, True)
    assert [ids(link.context) for link in span.links] == [parent_of(HEADERS)]
    assert dict(span.attributes) == {
        "messaging.system": "rota",
        "messaging.destination.name": "mail",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.message.id": str(job.id),
        "messaging.rota.job.name": "welcome",
        "messaging.rota.job.group": "ada",
        "messaging.rota.job.attempts": 1,
    }


def test_worker_decides_the_error_type(spans: Spans) -> None:
    error = ZeroDivisionError("why")
    for outcome in [(error, "ZeroDivisionError"), (None, "timeout"), (error, None)]:
        with processing(claim(), *outcome):
            pass

    actual = [(span.attributes.get("error.type"), span.status.description) for span in spans.all("process mail")]
    assert actual == [("ZeroDivisionError", "ZeroDivisionError: why"), ("timeout", "timeout"), (None, None)]


def test_handler_inherits_baggage(spans: Spans) -> None:
    from opentelemetry import baggage

    with processing(claim(headers={"baggage": "tenant=ada"})):
        assert baggage.get_baggage("tenant") == "ada"
    assert baggage.get_baggage("tenant") is None


def test_rota_does_not_import_opentelemetry() -> None:
    code = (
        "import asyncio, sys, rota\n"
        "async def enqueue():\n"
        "    async with rota.aopen('memory://') as store:\n"
        "        await store.queue('q').enqueue_many([1, 2])\n"
        "asyncio.run(enqueue())\n"
        "with rota.open('memory://') as store:\n"
        "    store.queue('q').enqueue(1)\n"
        "print([name for name in sys.modules if 'opentelemetry' in name])\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_bulk_enqueue_of_one_job_has_a_count(queue: Any, spans: Spans) -> None:
    queue.enqueue_many([1])
    app = rota.App("memory://")
    app.enqueue_many([app.by_name("send").item()])

    assert spans.one("enqueue mail").attributes["messaging.batch.message_count"] == 1
    assert spans.one("enqueue default").attributes["messaging.batch.message_count"] == 1


def test_spans_name_the_server(url: str, engine: str, spans: Spans) -> None:
    with closing(rota.App(url)) as app:
        app.task(lambda: None, name="send").enqueue()
        app.run(burst=True)

    for name in "enqueue default", "process default":
        assert spans.one(name).attributes.get("server.address") == (
            "127.0.0.1" if engine in ("postgresql", "valkey") else None
        )

"""OpenTelemetry spans for enqueueing and processing jobs, following the messaging semantic conventions.

The producer's trace context travels in the job's headers. Tracing is off until the application configures a tracer
provider, and Rota never imports OpenTelemetry before then.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from rota.model.rows import Claim, EnqueueResult, NewJob
from rota.serialization.codecs import decode_headers
from rota.utils.imports import LazyModule

if TYPE_CHECKING:
    from opentelemetry import propagate
    from opentelemetry.context import Context
    from opentelemetry.trace import Span
else:
    propagate = LazyModule("opentelemetry.propagate")


def is_enabled() -> bool:
    """Return whether a tracer provider is configured. An import is not enough, since redis-py triggers one."""
    trace: Any = sys.modules.get("opentelemetry.trace")
    # The attribute is also missing while another thread is still importing the module.
    if not hasattr(trace, "get_tracer_provider"):
        return False
    return not isinstance(trace.get_tracer_provider(), (trace.ProxyTracerProvider, trace.NoOpTracerProvider))


def qualified_error_type(kind: type[BaseException]) -> str:
    """Return the `error.type` of an exception class."""
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def _server_address(store_id: str) -> str | None:
    """Return a store's first host, socket path or Sentinel master name, or `None` if it has no server."""
    match = re.match(r"(?:postgresql|valkey):([^,]+?)(?:,|:[\d,]+[,/]|/\d+:)", store_id)
    return match[1] if match else None


@contextmanager
def _log_errors() -> Iterator[None]:
    """Keep a broken sampler, propagator or exporter from failing the job."""
    try:
        yield
    except Exception:
        import logging

        logging.getLogger("rota.telemetry").warning("OpenTelemetry failed, so a span is missing", exc_info=True)


class _JobSpan:
    """A span that is current from its start to its end."""

    _span: Span | None = None
    _token: Any = None
    _store_id: str

    def _start(
        self, operation: str, queue: str, attributes: Mapping[str, Any], parent: Context | None, **options: Any
    ) -> None:
        from opentelemetry import context, trace

        attributes = {
            "messaging.system": "rota",
            "messaging.destination.name": queue,
            "messaging.operation.name": operation,
            "server.address": _server_address(self._store_id),
            **attributes,
        }
        attributes = {name: value for name, value in attributes.items() if value is not None}
        tracer = trace.get_tracer("rota", sys.modules["rota"].__version__)
        self._span = tracer.start_span(f"{operation} {queue}", parent, attributes=attributes, **options)
        self._token = context.attach(trace.set_span_in_context(self._span, parent))

    @_log_errors()
    def end(self, error: BaseException | None, error_type: str | None) -> None:
        """End the span, marking it as failed if there is an `error_type`."""
        from opentelemetry import context, trace

        if self._span is None:
            return
        context.detach(self._token)
        if error_type is not None:
            description = error_type if error is None else f"{type(error).__name__}: {error}"
            self._span.set_attribute("error.type", error_type)
            self._span.set_status(trace.StatusCode.ERROR, description)
            if error is not None:
                self._span.record_exception(error)
        self._span.end()


class ProducerSpan(_JobSpan):
    """A context manager that traces an enqueue, if tracing is enabled. Store its `jobs`, which carry the context."""

    def __init__(self, store_id: str, queue: str, jobs: Sequence[NewJob], *, is_bulk: bool) -> None:
        self._store_id = store_id
        self._is_bulk = is_bulk
        self._queue = queue
        self.jobs = jobs

    def __enter__(self) -> ProducerSpan:
        if is_enabled():
            self.start()
        return self

    def __exit__(self, error_type: type[BaseException] | None, error: BaseException | None, traceback: object) -> None:
        if self._span is not None:
            self.end(error, None if error_type is None else qualified_error_type(error_type))

    @_log_errors()
    def start(self) -> None:
        """Start the span and add its context to the jobs' headers."""
        from opentelemetry import trace

        attributes = {
            "messaging.operation.type": "send",
            "messaging.batch.message_count": len(self.jobs) if self._is_bulk else None,
        }
        self._start("enqueue", self._queue, attributes, None, kind=trace.SpanKind.PRODUCER)
        carrier: dict[str, str] = {}
        propagate.inject(carrier)
        if carrier:
            self.jobs = [_with_context(job, carrier) for job in self.jobs]

    def record_results(self, results: Sequence[EnqueueResult]) -> None:
        """Record the job ID, if there is exactly one."""
        if self._span is not None and len(results) == 1:
            self._span.set_attribute("messaging.message.id", str(results[0].id))


class ConsumerSpan(_JobSpan):
    """The span around an attempt. It starts a new trace that links to the producer and inherits its baggage."""

    def __init__(self, store_id: str) -> None:
        self._store_id = store_id

    @_log_errors()
    def start(self, queue: str, claim: Claim) -> None:
        """Start the span and make it current. Call this only if `is_enabled()`."""
        from opentelemetry import context, trace

        extracted = propagate.extract(decode_headers(claim.headers), context.Context())
        producer = trace.get_current_span(extracted).get_span_context()
        attributes = {
            "messaging.operation.type": "process",
            "messaging.message.id": str(claim.id),
            "messaging.rota.job.name": claim.name,
            "messaging.rota.job.group": claim.group,
            "messaging.rota.job.attempts": claim.attempts,
        }
        root = trace.set_span_in_context(trace.INVALID_SPAN, extracted)
        links = [trace.Link(producer)] if producer.is_valid else None
        self._start("process", queue, attributes, root, kind=trace.SpanKind.CONSUMER, links=links)


def _with_context(job: NewJob, carrier: dict[str, str]) -> NewJob:
    """Add the trace context to a job's headers, unless the caller supplied one."""
    headers = decode_headers(job.headers)
    return job if carrier.keys() & headers.keys() else job._replace(headers=json.dumps(carrier | headers))

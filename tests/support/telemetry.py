"""An application that uses OpenTelemetry, for one test."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from rota.telemetry import API


class Spans:
    """The spans that have ended."""

    def __init__(self, exporter: Any) -> None:
        self._exporter = exporter

    def all(self, name: str | None = None) -> list[Any]:
        """Return the spans with this name, or all of them, in the order of their ends."""
        return [span for span in self._exporter.get_finished_spans() if name in (None, span.name)]

    def one(self, name: str) -> Any:
        """Return the only span with this name."""
        (span,) = self.all(name)
        return span


@contextmanager
def imported_api(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The application has imported OpenTelemetry, but does not make spans."""
    from opentelemetry import trace

    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, API, trace)
        yield
        # Other tests run without it, although it was imported here for the first time.
        patch.delitem(sys.modules, API)


@contextmanager
def collected_spans(monkeypatch: pytest.MonkeyPatch, sampler: Any = None) -> Iterator[Spans]:
    """The application collects spans."""
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    from rota.telemetry import spans

    exporter = InMemorySpanExporter()
    provider = TracerProvider(sampler=sampler, shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with monkeypatch.context() as patch, imported_api(monkeypatch):
        # ``set_tracer_provider`` works only once in a process.
        patch.setattr(trace, "_TRACER_PROVIDER", provider)
        patch.setattr(spans, "TRACER", provider.get_tracer("rota"))
        yield Spans(exporter)
    provider.shutdown()


def parent_of(headers: dict[str, str]) -> tuple[int, int]:
    """Return the trace and the span of a ``traceparent``."""
    _, trace_id, span_id, _ = headers["traceparent"].split("-")
    return int(trace_id, 16), int(span_id, 16)


def ids(span: Any) -> tuple[int, int]:
    """Return the trace and the span of a span or of its context."""
    context = span.get_span_context() if hasattr(span, "get_span_context") else span
    return context.trace_id, context.span_id

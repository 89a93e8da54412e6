"""Collects OpenTelemetry spans for the duration of a test."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest


class Spans:
    """The finished spans."""

    def __init__(self, exporter: Any) -> None:
        self._exporter = exporter

    def all(self, name: str | None = None) -> list[Any]:
        """Return the spans in the order they finished, optionally filtered by name."""
        return [span for span in self._exporter.get_finished_spans() if name in (None, span.name)]

    def one(self, name: str) -> Any:
        """Return the only span with this name."""
        (span,) = self.all(name)
        return span


@contextmanager
def collected_spans(monkeypatch: pytest.MonkeyPatch, sampler: Any = None) -> Iterator[Spans]:
    """Install a tracer provider that records spans in memory."""
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    exporter = InMemorySpanExporter()
    provider = TracerProvider(sampler=sampler, shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with monkeypatch.context() as patch:
        # `set_tracer_provider` works only once in a process.
        patch.setattr(trace, "_TRACER_PROVIDER", provider)
        yield Spans(exporter)
    provider.shutdown()


def parent_of(headers: dict[str, str]) -> tuple[int, int]:
    """Return the trace ID and span ID in a `traceparent` header."""
    _, trace_id, span_id, _ = headers["traceparent"].split("-")
    return int(trace_id, 16), int(span_id, 16)


def ids(span: Any) -> tuple[int, int]:
    """Return the trace ID and span ID of a span or span context."""
    context = span.get_span_context() if hasattr(span, "get_span_context") else span
    return context.trace_id, context.span_id

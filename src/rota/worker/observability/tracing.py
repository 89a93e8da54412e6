"""An OpenTelemetry span around each handler call."""

from __future__ import annotations

from collections.abc import Sequence

from rota import telemetry
from rota.worker.decisions import Decision
from rota.worker.events import Events
from rota.worker.execution import Execution


class Tracer:
    """Opens and closes spans, once the application has configured OpenTelemetry."""

    def __init__(self, events: Events, store_id: str) -> None:
        self._store_id = store_id
        self._spans: dict[Execution, telemetry.ConsumerSpan] = {}
        self._events = events
        self._is_tracing = False
        events.jobs_claimed.subscribe(self._on_claimed)

    def _on_claimed(self, queue: str, executions: Sequence[Execution]) -> None:
        if not self._is_tracing and telemetry.is_enabled():
            self._is_tracing = True
            self._events.job_returned.subscribe(self._on_returned)
            self._events.job_started.subscribe(self._on_started)

    def _on_started(self, execution: Execution) -> None:
        span = self._spans[execution] = telemetry.ConsumerSpan(self._store_id)
        span.start(execution.queue, execution.claim)

    def _on_returned(self, execution: Execution, decision: Decision) -> None:
        span = self._spans.pop(execution, None)
        if span is None:
            return  # The job started before tracing did.
        error = None if decision.outcome == "release" else decision.exception
        # An abandoned coroutine is closed on an arbitrary thread, where its context cannot be detached.
        if not isinstance(error, GeneratorExit):
            span.end(error, _error_type(execution, error))


def _error_type(execution: Execution, error: BaseException | None) -> str | None:
    if execution.interruption is not None:
        return None if execution.interruption == "shutdown" else execution.interruption
    return None if error is None else telemetry.qualified_error_type(type(error))

"""An OpenTelemetry span around each handler call."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from functools import partial

from rota import telemetry
from rota.worker.events import Events
from rota.worker.execution import Execution
from rota.worker.policy import Decision


class Tracer:
    """Opens and closes spans, once the application has imported OpenTelemetry."""

    def __init__(self, events: Events) -> None:
        self._spans: dict[Execution, AbstractContextManager[object]] = {}
        self._events = events
        self._is_tracing = False
        events.jobs_claimed.subscribe(self._on_claimed)

    def _on_claimed(self, queue: str, executions: Sequence[Execution]) -> None:
        if not self._is_tracing and telemetry.is_enabled():
            self._is_tracing = True
            self._events.job_returned.subscribe(self._on_returned)
            self._events.job_started.subscribe(self._on_started)

    def _on_started(self, execution: Execution) -> None:
        span = telemetry.process(execution.queue, execution.claim, partial(_error_type, execution))
        self._spans[execution] = span
        span.__enter__()

    def _on_returned(self, execution: Execution, decision: Decision) -> None:
        span, error = self._spans.pop(execution, None), decision.exception
        if span is None:
            return  # The job started before tracing did.
        if error is None or decision.outcome == "release":
            span.__exit__(None, None, None)
        else:
            span.__exit__(type(error), error, error.__traceback__)


def _error_type(execution: Execution, error: BaseException | None) -> str | None:
    if execution.interruption is not None:
        return None if execution.interruption == "shutdown" else execution.interruption
    if error is None:
        return None
    kind = type(error)
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"

"""The spans, by OpenTelemetry's conventions for messaging. Imported only if the application uses OpenTelemetry."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any, ParamSpec

from opentelemetry import context, propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import INVALID_SPAN, Link, Span, SpanKind, StatusCode

from rota.core.models import Claim, NewJob
from rota.telemetry import MODULES

# Importing ``rota`` here would be a circle.
TRACER = trace.get_tracer("rota", MODULES["rota"].__version__)
P = ParamSpec("P")


def _harmless(function: Callable[P, None]) -> Callable[P, None]:
    """Log the errors of a function, because a job must not fail with its span."""

    @wraps(function)
    def guarded(*args: P.args, **kwargs: P.kwargs) -> None:
        try:
            function(*args, **kwargs)
        except Exception:
            logging.getLogger("rota.telemetry").warning("OpenTelemetry failed, so a span is missing", exc_info=True)

    return guarded


class _JobSpan:
    """A span that is current in its block."""

    def __init__(self, queue: str, operation: str, kind: str, attributes: Mapping[str, Any]) -> None:
        self._name = f"{operation} {queue}"
        self._attributes = {
            "messaging.system": "rota",
            "messaging.destination.name": queue,
            "messaging.operation.name": operation,
            "messaging.operation.type": kind,
            **{name: value for name, value in attributes.items() if value is not None},
        }
        self._span: Span = INVALID_SPAN
        self._token: Any = None

    @_harmless
    def _end(self, error: BaseException | None, error_type: str | None) -> None:
        if self._token is not None:
            context.detach(self._token)
        if error_type is not None:
            self._span.set_attribute("error.type", error_type)
            self._span.set_status(StatusCode.ERROR, error_type if error is None else f"{type(error).__name__}: {error}")
            if error is not None:
                self._span.record_exception(error)
        self._span.end()


class EnqueueSpan(_JobSpan):
    """Around storing jobs. ``jobs`` are the given ones, with the context of the span in their headers."""

    def __init__(self, queue: str, jobs: Sequence[NewJob]) -> None:
        count = {"messaging.batch.message_count": len(jobs)} if len(jobs) > 1 else {}
        super().__init__(queue, "enqueue", "send", count)
        self.jobs = jobs

    def __enter__(self) -> EnqueueSpan:
        self._begin()
        return self

    def stored(self, ids: list[int]) -> list[int]:
        """Note the id of a single job, and return the ids."""
        if len(ids) == 1:
            self._span.set_attribute("messaging.message.id", str(abs(ids[0])))
        return ids

    @_harmless
    def _begin(self) -> None:
        self._span = TRACER.start_span(self._name, kind=SpanKind.PRODUCER, attributes=self._attributes)
        self._token = context.attach(trace.set_span_in_context(self._span))
        carrier: dict[str, str] = {}
        propagate.inject(carrier)
        if carrier:
            self.jobs = [job._replace(headers=_add_context(job.headers, carrier)) for job in self.jobs]

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        self._end(error, None if kind is None else kind.__qualname__)


def _add_context(headers: str | None, carrier: dict[str, str]) -> str:
    """Return the headers of a job with the context, unless the caller has given one."""
    given: dict[str, str] = json.loads(headers or "{}")
    return json.dumps(given if carrier.keys() & given.keys() else carrier | given)


class ProcessSpan(_JobSpan):
    """Around the run of a handler: the root of a trace, with a link to the span that enqueued the job.

    The handler sees the baggage of that span. If the application makes no spans, the context of the job is current, so
    that jobs that the handler enqueues belong to the same trace.
    """

    def __init__(
        self,
        queue: str,
        claim: Claim,
        error_type: Callable[[BaseException | None], str | None],
        run: Callable[..., Any] | None,
    ) -> None:
        attributes = {
            "messaging.message.id": str(claim.id),
            "messaging.rota.job.name": claim.name,
            "messaging.rota.job.group": claim.group,
            "messaging.rota.job.attempts": claim.attempts,
        }
        super().__init__(queue, "process", "process", attributes)
        self._headers = claim.headers
        self._error_type = error_type
        self._run = run or _call

    def __enter__(self) -> None:
        self._run(self._begin)

    @_harmless
    def _begin(self) -> None:
        current = propagate.extract(json.loads(self._headers or "{}"), context=Context())
        producer = trace.get_current_span(current).get_span_context()
        self._span = TRACER.start_span(
            self._name,
            context=trace.set_span_in_context(INVALID_SPAN, current),
            kind=SpanKind.CONSUMER,
            attributes=self._attributes,
            links=[Link(producer)] if producer.is_valid else None,
        )
        if self._span.get_span_context().is_valid:
            current = trace.set_span_in_context(self._span, current)
        self._token = context.attach(current)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        # An abandoned coroutine is closed in any thread, where its context is not current.
        if not isinstance(error, GeneratorExit):
            self._run(self._end, error, self._error_type(error))


def _call(function: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
    function(*args, **kwargs)

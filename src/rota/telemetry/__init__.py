"""Spans for applications that use OpenTelemetry: one when jobs are enqueued, and one for each run of a handler.

The store calls ``enqueue``. A job carries the context of that span in its headers, as the propagators of the
application write it: ``traceparent``, ``tracestate`` and ``baggage`` by default.

The worker calls ``process``. The run of the handler is the block::

    if API in MODULES:
        with process(queue, claim, error_type, context.run):
            result = context.run(handler, job)

Rota does not import OpenTelemetry before the application does. Until then, ``API in MODULES`` is all that it costs.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from rota.core.models import Claim, NewJob

if TYPE_CHECKING:
    from rota.telemetry import spans

API = "opentelemetry.trace"
MODULES = sys.modules


def enqueue(queue: str, jobs: Sequence[NewJob]) -> spans.EnqueueSpan:
    """Return a block for storing jobs. Store ``jobs`` of its target, which have the context in their headers."""
    from rota.telemetry import spans

    return spans.EnqueueSpan(queue, jobs)


def process(
    queue: str,
    claim: Claim,
    error_type: Callable[[BaseException | None], str | None],
    run: Callable[..., Any] | None = None,
) -> spans.ProcessSpan:
    """Return a block for the run of a handler.

    When the block ends, ``error_type`` is called with the exception, if there is one. It returns what kind of error the
    span shows, such as ``"timeout"``, or ``None`` if the handler did not fail. ``run`` is the method of the
    ``contextvars.Context`` in which the handler runs, unless that is the current one.
    """
    from rota.telemetry import spans

    return spans.ProcessSpan(queue, claim, error_type, run)

"""Formatting and redaction of job arguments and results."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from rota.core.formatting import without_internals
from rota.records import JobRecord

Redact = Callable[[JobRecord], Any]

_logger = logging.getLogger("rota")


class Redactor:
    """Applies the `redact` callback during one request. Views read job arguments only through this class."""

    def __init__(self, redact: Redact | None) -> None:
        self._redact = redact
        self._has_logged = False

    def arguments(self, job: JobRecord) -> Any:
        """Return the part of a job's payload that the user may see."""
        if self._redact is None:
            return without_internals(job.payload)
        try:
            return without_internals(self._redact(job))
        except Exception:
            if not self._has_logged:
                _logger.exception("redact failed for job %s in queue %s", job.id, job.queue)
                self._has_logged = True
            return "Hidden because redact failed. See the server log."


def without_values(job: JobRecord) -> JobRecord:
    """Drop the large parts of a job that is only needed for a row in a list."""
    return replace(job, payload=None, result=None, failures=[])


def format_inline(payload: Any) -> str:
    """Format a payload on one line, with a dict as keyword arguments: `to="ada", copies=2`."""
    if isinstance(payload, dict):
        return ", ".join(f"{name}={format_json(value, indent=None)}" for name, value in payload.items())
    return format_json(payload, indent=None)


def format_json(value: Any, indent: int | None = 2) -> str:
    """Format a value as JSON, falling back to `repr`."""
    if isinstance(value, Exception):
        return f"Cannot be decoded: {value}"
    try:
        return json.dumps(value, indent=indent, ensure_ascii=False, default=repr)
    except (TypeError, ValueError):  # Unsupported keys, or a circular reference.
        return repr(value)

"""The filters that the job list and the forms of bulk actions share with `rota.JobFilter`."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

from rota.serialization.arguments import TypedIn, parse_assignment
from rota.web.forms import Form

FIELDS = ("key", "header", "arg", "from", "until")
"""No index covers these. `since` is taken: it is the period in which jobs failed."""


def read_filters(form: Form) -> dict[str, Any]:
    """Return the values of `FIELDS` as arguments of `Selection.of`, or raise `ValueError`."""
    return {
        "key": form.get("key"),
        "headers": {name: value.text for name, value in _assignments(form.fields, "header").items()} or None,
        "args": _assignments(form.fields, "arg") or None,
        "since": read_time(form, "from"),
        "until": read_time(form, "until"),
    }


def _assignments(fields: Iterable[tuple[str, str]], field: str) -> dict[str, TypedIn]:
    try:
        pairs = [parse_assignment(value) for name, value in fields if name == field]
    except ValueError as error:
        raise ValueError(f"for the {'argument' if field == 'arg' else field}, {error}") from None
    if len(values := dict(pairs)) < len(pairs):
        raise ValueError(f"each {field} can be given only once")
    return values


def read_time(form: Form, field: str) -> datetime | None:
    """Read an optional time, which is in UTC unless it has an offset."""
    if (text := form.get(field)) is None:
        return None
    try:
        value = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"{field} must be a time such as 2030-01-31T08:00, got {text!r}") from None
    return value if value.tzinfo else value.replace(tzinfo=UTC)

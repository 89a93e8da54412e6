"""Form parsing and validation."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from urllib.parse import parse_qsl

from starlette.exceptions import HTTPException
from starlette.requests import Request

from rota.model import rates
from rota.utils import units, validation

PLAN_FIELD = "plan"
"""Has the `Confirmation` of the page that the user has submitted."""
_MAX_FORM_BYTES = 65_536
_MAX_PLAN_BYTES = 1_000_000


class Form:
    """The non-empty fields of a form or query string. Accessors raise `ValueError` for missing or invalid values."""

    def __init__(self, fields: Iterable[tuple[str, str]]) -> None:
        self.fields = [(name, value) for name, value in fields if value]

    def without(self, *fields: str) -> Form:
        """Return a copy that lacks some fields. `set` also stands for `set.NAME`."""
        return Form((name, value) for name, value in self.fields if name.partition(".")[0] not in fields)

    def plus(self, field: str, value: str) -> Form:
        """Return a copy that has one more field."""
        return Form([*self.fields, (field, value)])

    def get(self, field: str) -> str | None:
        """Read optional text."""
        return dict(self.fields).get(field)

    def require(self, field: str) -> str:
        """Read required text."""
        if value := self.get(field):
            return value
        raise ValueError(f"{field} is required")

    def name(self, field: str) -> str:
        """Read the name of a queue or schedule."""
        return validation.name(self.require(field), field)

    def choice(self, field: str, choices: Collection[str], label: str = "") -> str | None:
        """Read an optional value from a fixed set."""
        value = self.get(field)
        if value is not None and value not in choices:
            raise ValueError(f"{label or field} must be one of {', '.join(choices)}, got {value!r}")
        return value

    def integer(self, field: str) -> int:
        """Read a required integer."""
        return _parse_integer(field, self.require(field))

    def count(self, field: str, label: str) -> int | None:
        """Read an optional positive integer that the user has typed."""
        value = self.get(field)
        return None if value is None else units.integer(_parse_integer(label, value), label, 1, units.MAX_INT32)

    def rate(self, field: str, label: str) -> str:
        """Read a rate that the user has typed."""
        value = self.require(field).strip()
        try:
            rates.parse(value)
        except ValueError:
            raise ValueError(f"{label} must be a rate such as 60/m or 5/10s, got {value!r}") from None
        return value

    def job_ids(self) -> list[int]:
        """Read the repeatable `id` field, which must occur at least once."""
        ids = {_parse_integer(name, value) for name, value in self.fields if name == "id"}
        if not ids:
            raise ValueError("select at least one job")
        return sorted(ids)


async def read_form(request: Request) -> Form:
    """Parse a URL-encoded body. Starlette's own parser would require python-multipart."""
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > _MAX_FORM_BYTES + _MAX_PLAN_BYTES:
            break
    plan = re.search(rf"(?:^|&){PLAN_FIELD}=[^&]*".encode(), body)
    if len(body) - min(len(plan[0]) if plan else 0, _MAX_PLAN_BYTES) > _MAX_FORM_BYTES:
        raise HTTPException(413, f"Nothing was changed: the form is too large (over {_MAX_FORM_BYTES:,} bytes).")
    try:
        return Form(parse_qsl(body.decode(), errors="strict"))
    except ValueError:
        raise HTTPException(400, "Nothing was changed: the form is not valid UTF-8.") from None


def _parse_integer(field: str, value: str) -> int:
    try:
        return int(value)
    except ValueError:
        raise ValueError(f"{field} must be an integer, got {value!r}") from None

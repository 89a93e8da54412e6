"""Form parsing and validation."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from urllib.parse import parse_qsl

from starlette.exceptions import HTTPException
from starlette.requests import Request

from rota.utils import validation

_MAX_FORM_BYTES = 65_536


class Form:
    """The non-empty fields of a form or query string. Accessors raise `ValueError` for missing or invalid values."""

    def __init__(self, fields: Iterable[tuple[str, str]]) -> None:
        self.fields = [(name, value) for name, value in fields if value]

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

    def choice(self, field: str, choices: Collection[str]) -> str | None:
        """Read an optional value from a fixed set."""
        value = self.get(field)
        if value is not None and value not in choices:
            raise ValueError(f"{field} must be one of {', '.join(choices)}, got {value!r}")
        return value

    def integer(self, field: str) -> int:
        """Read a required integer."""
        return _parse_integer(field, self.require(field))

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
        if len(body) > _MAX_FORM_BYTES:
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

"""The envelope in which kombu stores Celery's messages. A body may be a pickle, so it is never decoded."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, NamedTuple

_MEMBERS = {"body", "content-type", "content-encoding", "headers", "properties"}
# Searching a large payload costs as much as parsing it, so its first member is looked at before that.
_LARGE = 2_000
_starts_like_envelope = re.compile(rf'\s*\{{\s*"(?:{"|".join(sorted(_MEMBERS))})"').match


class CeleryMessage(NamedTuple):
    """What an envelope tells about its task. Senders can omit any header, and protocol 1 has none."""

    id: str | None
    """Celery's task ID, which retries reuse."""
    argsrepr: str | None
    kwargsrepr: str | None
    retries: int
    body_size: int

    @property
    def arguments(self) -> str:
        """Both representations on one line: `(1, 2) {'to': 'ada'}`."""
        return " ".join(text for text in (self.argsrepr, self.kwargsrepr) if text)


def read_message(payload: object) -> CeleryMessage | None:
    """Describe a decoded payload, or return `None` if it is not a Celery message."""
    if not (isinstance(payload, dict) and payload.keys() >= _MEMBERS):
        return None
    headers = payload["headers"]
    return CeleryMessage(
        id=_member(headers, "id", str) or _member(payload["properties"], "correlation_id", str),
        argsrepr=_member(headers, "argsrepr", str),
        kwargsrepr=_member(headers, "kwargsrepr", str),
        retries=_member(headers, "retries", int) or 0,
        body_size=len(_member(payload, "body", str) or ""),
    )


def is_celery_message(stored: object) -> bool:
    """Return whether a payload that has not been decoded yet is meant for `celery worker`."""
    if not isinstance(stored, str) or (len(stored) > _LARGE and not _starts_like_envelope(stored)):
        return False
    if '"content-encoding"' in stored:
        with suppress(ValueError, RecursionError):
            return read_message(json.loads(stored)) is not None
    return False


def _member(mapping: object, name: str, expected: type) -> Any:
    value = mapping.get(name) if isinstance(mapping, dict) else None
    return value if type(value) is expected else None

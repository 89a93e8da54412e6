"""How kombu's messages map to jobs. Only their headers and properties are read, never their bodies."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from kombu.utils import json

Envelope = dict[str, Any]
"""A message as kombu's virtual transports store it, with `body`, `headers` and `properties`."""

MAX_PRIORITY = 255
MAX_KEY_LENGTH = 255
_TRANSIENT = 1


class EnvelopeCodec:
    """Stores an envelope as kombu's JSON, which allows dates and UUIDs in headers."""

    def encode(self, obj: Any) -> str:
        return str(json.dumps(obj))

    def decode(self, text: str) -> Any:
        return json.loads(text)


def is_task(message: Envelope) -> bool:
    """Return whether a message asks for work. In Celery's protocol 1, the task's name is in the body."""
    return "task" in message["headers"] or "reply_to" in message["properties"]


def may_be_reply(message: Envelope) -> bool:
    """Return whether a message that is no task may be meant for a temporary queue, as `rpc://` results are."""
    properties = message["properties"]
    return "correlation_id" in properties or properties.get("delivery_mode") == _TRANSIENT


def task_name(message: Envelope) -> str | None:
    name = message["headers"].get("task")
    return name if isinstance(name, str) and name else None


def eta(message: Envelope) -> datetime | None:
    """Return when a delayed task is due, or `None` if it is not delayed."""
    try:
        time = datetime.fromisoformat(message["headers"].get("eta") or "")
    except (TypeError, ValueError):
        return None  # Celery's worker reports an invalid one.
    time = time if time.tzinfo else time.replace(tzinfo=UTC)
    # A time in the past would let the task overtake the backlog.
    return time if time > datetime.now(UTC) else None


def revocation_key(task_id: object) -> str:
    """Return the unique key by which a delayed task's job is found if the task is revoked."""
    return f"celery:{task_id}"[:MAX_KEY_LENGTH]


def priority(message: Envelope, *, highest_first: bool) -> int:
    """Return the priority of a message's job. As on Redis, an invalid priority counts as 0."""
    try:
        value = min(max(int(message["properties"].get("priority")), 0), MAX_PRIORITY)
    except (TypeError, ValueError):
        value = 0
    return value if highest_first else -value

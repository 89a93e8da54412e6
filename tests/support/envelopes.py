"""Jobs like those of the Celery broker, for tests that need no Celery worker."""

from __future__ import annotations

import base64
import json
from typing import Any

import rota

CELERY_ID = "6f1c7a52-0d0b-4a0e-9c55-3b7e1f0a9d42"
BODY = base64.b64encode(b"\x80\x04 a pickle").decode()
HOSTILE_HEADERS = [
    None,
    [1],
    {},
    {"id": 5, "argsrepr": float("nan"), "kwargsrepr": {"__type__": "uuid"}, "retries": "many"},
    {"id": "\ud800<script>\x1b[2J\0", "argsrepr": "\ud800<script>\x1b[2J" * 10_000},
]


class _LenientJson:
    encode, decode = staticmethod(json.dumps), staticmethod(json.loads)


def envelope(**headers: Any) -> dict[str, Any]:
    defaults = {"task": "shop.charge", "id": CELERY_ID, "argsrepr": "('Zoë', 42)", "kwargsrepr": "{'card': 'visa'}"}
    return {
        "body": BODY,
        "content-type": "application/x-python-serialize",
        "content-encoding": "binary",
        "headers": defaults | headers,
        "properties": {"correlation_id": headers.get("id", CELERY_ID)},
    }


def publish(store: rota.Store, message: dict[str, Any] | None = None, queue: str = "celery") -> int:
    """Store a message, and return its job ID."""
    handle = store.queue(queue, codec=_LenientJson())
    return handle.enqueue(message or envelope(), name="shop.charge", keep_done=3_600, max_attempts=20)

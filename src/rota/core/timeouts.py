"""Lets a caller wait less than `socket_timeout` for a database server's replies."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

reply_timeout: ContextVar[float] = ContextVar("rota_reply_timeout", default=math.inf)
"""Seconds after which an engine gives up on a reply or a free connection, and replaces its connections."""


@contextmanager
def limit_replies(seconds: float) -> Iterator[None]:
    """Set `reply_timeout` for a block."""
    token = reply_timeout.set(seconds)
    try:
        yield
    finally:
        reply_timeout.reset(token)

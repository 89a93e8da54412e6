"""Lets a caller limit how long it waits for a database server."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

reply_timeout: ContextVar[float] = ContextVar("rota_reply_timeout", default=math.inf)
"""Seconds after which an engine gives up on a reply or a free connection, and replaces its connections."""

needs_own_connection: ContextVar[bool] = ContextVar("rota_needs_own_connection", default=False)
"""Set while a call serves concurrent producers, so that it does not queue for the one connection of an idle store."""


@contextmanager
def limit_replies(seconds: float) -> Iterator[None]:
    """Lower `reply_timeout` for a block."""
    token = reply_timeout.set(min(seconds, reply_timeout.get()))
    try:
        yield
    finally:
        reply_timeout.reset(token)

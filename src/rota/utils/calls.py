"""Tells whether a call in another thread has ended, whichever library runs it."""

from __future__ import annotations

import gc
from contextvars import Context, Token
from typing import Any


class ContextCall:
    """The call of `Context.run` in which a context variable was set.

    `asyncio.to_thread`, asgiref and anyio each run a function that way, in a copy of their caller's context.
    """

    def __init__(self, token: Token[Any]) -> None:
        self._token = token

    def done(self) -> bool:
        """Return whether the call has returned or raised."""
        # Python has no function that returns the current context, but a token refers to it. And a context can only be
        # entered by one call at a time.
        for context in gc.get_referents(self._token):
            if isinstance(context, Context):
                try:
                    return context.run(lambda: True)
                except RuntimeError:
                    break
        return False

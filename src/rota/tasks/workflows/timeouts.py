"""The timeout of an async step."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from rota.tasks import pool_calls

_CHECK_INTERVAL = 0.01


async def wait_for[T](call: Awaitable[T], seconds: float) -> T:
    """Await a step's call, and cancel it after a timeout.

    Cancelling `asyncio.to_thread` or `sync_to_async` leaves its thread running, which could then overtake the step's
    retry or compensation. So the timeout is only reported once such calls have ended.
    """
    with pool_calls.collect() as calls:
        try:
            async with asyncio.timeout(seconds) as timeout:
                return await call
        except Exception as error:
            if not timeout.expired():
                raise
            while calls:  # noqa: ASYNC110
                await asyncio.sleep(_CHECK_INTERVAL)
            if isinstance(error, TimeoutError):
                error.args = error.args or (f"the step timed out after {seconds:g} s",)
            raise

"""A blocking facade over the async API, so that one test covers both APIs."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable
from contextlib import AsyncContextDecorator
from contextvars import copy_context
from typing import Any

import rota
from support.wait import WAIT_TIMEOUT


class Stores:
    """Opens sync or async stores for a test, and gives both the sync interface."""

    def __init__(self, style: str) -> None:
        self.loop = EventLoop() if style == "async" else None
        self._opened: list[Any] = []

    def open(self, url: str, **options: Any) -> Any:
        """Open a store."""
        opened = rota.open(url, **options) if self.loop is None else self.loop.call(rota.aopen, url, **options)
        self._opened.append(opened)
        return opened

    def close(self) -> None:
        """Close all stores that were opened."""
        for store in reversed(self._opened):
            store.close()
        if self.loop is not None:
            self.loop.close()


class _Caller(threading.local):
    """One context per calling thread, because the open transaction is tracked in a context variable."""

    def __init__(self) -> None:
        self.context = copy_context()


class EventLoop:
    """An event loop in a background thread."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="rota-testing", daemon=True)
        self._thread.start()
        self._caller = _Caller()

    def call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function on the loop, and await and return its result."""

        async def run() -> Any:
            result = function(*map(_unwrap, args), **{name: _unwrap(value) for name, value in kwargs.items()})
            return await result if inspect.isawaitable(result) else result

        async def run_in_context() -> Any:
            return await self._loop.create_task(run(), context=context)

        context = self._caller.context
        return self.wrap(asyncio.run_coroutine_threadsafe(run_in_context(), self._loop).result(WAIT_TIMEOUT))

    def wrap(self, value: Any) -> Any:
        """Wrap Rota's async objects, or lists of them, in `Blocking`. Return other values unchanged."""
        if type(value) is list:
            return [self.wrap(item) for item in value] if any(map(_is_async, value)) else value
        return Blocking(self, value) if _is_async(value) else value

    def close(self) -> None:
        """Cancel all tasks and stop the thread."""

        async def finish() -> None:
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(finish(), self._loop).result(WAIT_TIMEOUT)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(WAIT_TIMEOUT)
        self._loop.close()


class Blocking:
    """A proxy that turns an async object's methods into blocking calls."""

    def __init__(self, loop: EventLoop, target: Any) -> None:
        self._loop = loop
        self._target = target

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        if not inspect.isroutine(value):
            return self._loop.wrap(value)
        return lambda *args, **kwargs: self._loop.call(value, *args, **kwargs)

    def __iter__(self) -> Blocking:
        return self

    def __next__(self) -> Any:
        try:
            return self._loop.call(self._target.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Any:
        return self._loop.call(self._target.__aenter__)

    def __exit__(self, *error: Any) -> None:
        self._loop.call(self._target.__aexit__, *error)

    def __eq__(self, other: object) -> bool:
        return bool(self._target == _unwrap(other))

    def __hash__(self) -> int:
        return hash(self._target)

    def __repr__(self) -> str:
        return repr(self._target)


def _is_async(value: Any) -> bool:
    kind = type(value)
    if inspect.isasyncgen(value):
        return True
    # `tx.savepoint()` returns an AsyncContextDecorator.
    return (kind.__name__.startswith("Async") and kind.__module__.startswith("rota")) or isinstance(
        value, AsyncContextDecorator
    )


def _unwrap(value: Any) -> Any:
    if type(value) is list:
        return [_unwrap(item) for item in value] if any(isinstance(item, Blocking) for item in value) else value
    return value._target if isinstance(value, Blocking) else value

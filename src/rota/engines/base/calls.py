"""Runs operations for an event loop: in a few threads of the engine, or directly where no thread can be started.

Only async calls import asyncio, because it takes as long as the rest of the engine.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from concurrent.futures import ThreadPoolExecutor

T = TypeVar("T")
Method = TypeVar("Method", bound=Callable[..., Any])


def only_reads(operation: Method) -> Method:
    """Mark an operation that waits for no writer, so that it does not wait for threads that do."""
    operation.only_reads = True  # type: ignore[attr-defined]
    return operation


class Calls:
    """A few threads, which start with the first call."""

    def __init__(self, threads: int) -> None:
        self._threads = threads
        self._pool: ThreadPoolExecutor | None = None
        # Without threads, operations run directly.
        self._has_threads = True

    async def call(self, operation: Callable[..., T], /, *args: object, **kwargs: object) -> T:
        """Run an operation. It runs to its end, even if the awaiting task is cancelled."""
        import asyncio

        return await asyncio.wrap_future(self._submit(operation, *args, **kwargs))

    async def call_or_undo(
        self, operation: Callable[..., T], undo: Callable[[T], object], /, *args: object, undo_in: Calls | None = None
    ) -> T:
        """Run an operation. If the awaiting task is cancelled, wait for the end and pass the result to ``undo``.

        ``undo_in`` are other threads for it, if all threads here may be waiting for the undoing.
        """
        import asyncio

        future = self._submit(operation, *args)
        try:
            return await asyncio.wrap_future(future)
        except asyncio.CancelledError:
            # If the operation had not begun, the future is cancelled and nothing happened.
            if not future.cancelled():
                await self._wait_through_cancellations(self._undo(future, undo, undo_in or self))
            raise

    @staticmethod
    def _undo(future: Future[T], undo: Callable[[T], object], calls: Calls) -> Future[None]:
        """Undo an operation when it has ended. No thread waits for that."""
        undone: Future[None] = Future()

        def finish(ended: Future[T]) -> None:
            if ended.exception() is None:
                calls._submit(undo, ended.result()).add_done_callback(lambda _: undone.set_result(None))
            else:
                undone.set_result(None)

        future.add_done_callback(finish)
        return undone

    @staticmethod
    async def _wait_through_cancellations(future: Future[None]) -> None:
        import asyncio

        waiting = asyncio.wrap_future(future)
        while not waiting.done():
            try:
                await asyncio.shield(waiting)
            except asyncio.CancelledError:
                continue

    def _submit(self, operation: Callable[..., T], /, *args: object, **kwargs: object) -> Future[T]:
        while self._has_threads:
            try:
                # This import, too, raises ``RuntimeError`` at the end of the program.
                from concurrent.futures import ThreadPoolExecutor

                # If two event loops start a pool at the same time, the threads of one of them end after their work.
                pool = self._pool = self._pool or ThreadPoolExecutor(self._threads, thread_name_prefix="rota-sqlite")
                return pool.submit(operation, *args, **kwargs)
            except RuntimeError:
                # No thread can be started here, or the engine is closed. If the pool has queued the operation, it will
                # never run it.
                self._has_threads = False
        return _run(operation, *args, **kwargs)

    def close(self) -> None:
        """Let the threads end. Later operations run directly, and find the store closed."""
        self._has_threads = False
        if self._pool is not None:
            # Do not wait, because this may be one of its threads.
            self._pool.shutdown(wait=False)


def _run(operation: Callable[..., T], /, *args: object, **kwargs: object) -> Future[T]:
    future: Future[T] = Future()
    try:
        future.set_result(operation(*args, **kwargs))
    except BaseException as error:
        future.set_exception(error)
    return future

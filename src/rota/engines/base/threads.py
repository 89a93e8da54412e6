"""The threads of an engine. They start on demand, and again in a forked child.

asyncio is imported on first use, so sync programs do not pay for it.
"""

from __future__ import annotations

import concurrent.futures
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from rota.core.forks import ProcessLocal

if TYPE_CHECKING:
    import asyncio

T = TypeVar("T")


class ThreadPool:
    """Runs blocking calls for any event loop.

    Calls run inline where no thread is available: in Pyodide, during interpreter shutdown, and after `close`.
    """

    def __init__(self, size: int, name: str) -> None:
        self._executor = ProcessLocal(lambda: concurrent.futures.ThreadPoolExecutor(size, thread_name_prefix=name))

    async def run(self, function: Callable[..., T], /, *args: object, **kwargs: object) -> T:
        """Call a function in a thread. Once started, it continues even if the awaiting task is cancelled."""
        import asyncio

        return await asyncio.wrap_future(self._submit(partial(function, *args, **kwargs)))

    async def run_shielded(
        self, function: Callable[[], T], undo: Callable[[T], object] | None = None, undo_in: ThreadPool | None = None
    ) -> T:
        """Call a function in a thread, and delay a cancellation until it has returned.

        Args:
            function: The blocking call.
            undo: Receives the result if the awaiting task was cancelled. Its errors are ignored. With `undo`, a
                cancelled call that has not started yet is skipped.
            undo_in: Another pool for `undo`, if all threads of this one may be waiting for it.
        """
        import asyncio

        future = self._submit(function)
        outcome = asyncio.wrap_future(future)
        try:
            await asyncio.wait([outcome])
        except asyncio.CancelledError:
            if undo is None or not future.cancel():
                await _wait_despite_cancellation(outcome)
                if undo is not None and future.exception() is None:
                    undone = ThreadPool._submit(undo_in or self, partial(undo, future.result()))
                    await _wait_despite_cancellation(asyncio.wrap_future(undone))
            raise
        return outcome.result()

    def close(self) -> None:
        """Let the threads exit. This does not wait, because it may run in one of them."""
        with suppress(RuntimeError):  # The interpreter is shutting down.
            self._executor.get().shutdown(wait=False)

    def _submit(self, function: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        once = threading.Lock()

        def run() -> None:
            # An executor that fails to start a thread has already queued the call, and may still run it.
            if once.acquire(blocking=False) and future.set_running_or_notify_cancel():
                try:
                    future.set_result(function())
                except BaseException as error:
                    future.set_exception(error)

        try:
            self._executor.get().submit(run)
        except RuntimeError:
            run()
        return future


async def _wait_despite_cancellation(future: asyncio.Future[Any]) -> None:
    """Wait until a future is done, ignoring its outcome and further cancellations of the current task."""
    import asyncio

    while not future.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([future])
    if not future.cancelled():
        future.exception()  # Keeps asyncio from logging it as never retrieved.


class BackgroundThread:
    """A daemon thread that runs `target`, and runs it again for as long as `is_needed` returns True."""

    def __init__(self, name: str, target: Callable[[], None], is_needed: Callable[[], bool]) -> None:
        self._name = name
        self._target = target
        self._is_needed = is_needed
        self._running = ProcessLocal(threading.Lock)
        self._stopping = ProcessLocal(threading.Event)

    @property
    def is_stopping(self) -> bool:
        """Whether `stop` was called."""
        return self._stopping.get().is_set()

    def start(self) -> None:
        """Start the thread unless it is running or was stopped."""
        if not self._running.get().locked() and not self.is_stopping:
            with suppress(RuntimeError):  # The interpreter is shutting down.
                threading.Thread(target=self._run, name=self._name, daemon=True).start()

    def sleep(self, seconds: float) -> None:
        """Sleep, returning early if `stop` is called."""
        self._stopping.get().wait(seconds)

    def stop(self) -> None:
        """Ask the thread to exit for good."""
        self._stopping.get().set()

    def join(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the stopped thread to finish."""
        running = self._running.get()
        if running.acquire(timeout=timeout):
            running.release()

    def _run(self) -> None:
        running = self._running.get()
        # Concurrent calls of `start` may each have started a thread. Only one proceeds.
        while running.acquire(blocking=False):
            try:
                self._target()
            finally:
                running.release()
            # A `start` just before the release had no effect, so check afterwards.
            if self.is_stopping or not self._is_needed():
                return

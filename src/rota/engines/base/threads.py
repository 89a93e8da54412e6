"""The threads of an engine. They start on demand, and again in a forked child.

asyncio is imported on first use, so sync programs do not pay for it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from rota.utils import threads
from rota.utils.forks import ProcessLocal

if TYPE_CHECKING:
    import asyncio


class Call[T]:
    """A blocking call that runs at most once, and reports its outcome to the current event loop."""

    def __init__(self, function: Callable[[], T]) -> None:
        import asyncio

        self.outcome: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._function = function
        self._once = threading.Lock()

    def skip(self) -> bool:
        """Keep the call from starting. Return False if it already has."""
        return self._once.acquire(blocking=False)

    def run(self) -> None:
        """Make the call, unless it has started, or was skipped or cancelled."""
        if not self._once.acquire(blocking=False) or self.outcome.cancelled():
            return
        try:
            result = self._function()
        except BaseException as error:
            self._report(self.outcome.set_exception, error)
        else:
            self._report(self.outcome.set_result, result)

    def _report(self, setter: Callable[[Any], None], value: object) -> None:
        def resolve() -> None:
            if not self.outcome.cancelled():
                setter(value)

        with suppress(RuntimeError):  # The event loop is closed.
            self.outcome.get_loop().call_soon_threadsafe(resolve)


class AsyncThreadPool:
    """Runs blocking calls for any event loop.

    Calls run inline where no thread is available: in Pyodide, and during interpreter shutdown.
    """

    def __init__(self, size: int, name: str) -> None:
        self._pool = ProcessLocal(lambda: threads.ThreadPool(name, size))

    async def run[T](self, function: Callable[..., T], /, *args: object, **kwargs: object) -> T:
        """Call a function in a thread. Once started, it continues even if the awaiting task is cancelled."""
        return await self.submit(partial(function, *args, **kwargs)).outcome

    async def run_shielded[T](
        self,
        function: Callable[[], T],
        undo: Callable[[T], object] | None = None,
        undo_in: AsyncThreadPool | None = None,
    ) -> T:
        """Call a function in a thread, and delay a cancellation until it has returned.

        asyncio cannot stop a thread. If a cancelled task just stopped waiting, a claim would still lease jobs that no
        one receives, and a `BEGIN` would leave its locks behind. `asyncio.shield` does not help, because it raises at
        once and drops the result. `asyncio.wait` never cancels what it waits for, so this waits again, undoes the
        call, and only then lets the cancellation through.

        Args:
            function: The blocking call.
            undo: Receives the result if the awaiting task was cancelled. Its errors are ignored. With `undo`, a
                cancelled call that has not started yet is skipped.
            undo_in: Another pool for `undo`, if all threads of this one may be waiting for it.
        """
        import asyncio

        call = self.submit(function)
        try:
            await asyncio.wait([call.outcome])
        except asyncio.CancelledError:
            if undo is None or not call.skip():
                await _wait_despite_cancellation(call.outcome)
                if undo is not None and call.outcome.exception() is None:
                    undoing = (undo_in or self).submit(partial(undo, call.outcome.result()))
                    await _wait_despite_cancellation(undoing.outcome)
            raise
        return call.outcome.result()

    def submit[T](self, function: Callable[[], T]) -> Call[T]:
        call = Call(function)
        try:
            self._pool.get().submit(call.run)
        except RuntimeError:
            call.run()
        return call

    def close(self) -> None:
        """Let the threads exit. This does not wait, because it may run in one of them."""
        self._pool.get().close()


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
        """Ask the thread to exit permanently."""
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

"""Passes a stop signal on to the program that embeds a worker, so that it does not run on without one."""

from __future__ import annotations

import asyncio
import signal
import sys
import threading
import time
from collections.abc import Collection
from contextlib import suppress
from typing import Any
from weakref import WeakSet

from rota.utils import task_threads
from rota.utils.clock import monotonic
from rota.utils.threads import call_in_daemon_thread
from rota.worker.runtime import subprocesses

POLL_INTERVAL = 0.05
# Seconds that the program's own threads have to follow its main thread.
LINGER_TIMEOUT = 2.0
_POOL_LOOP = "concurrent.futures.thread", "_worker"

_worker_tasks: WeakSet[asyncio.Task[Any]] = WeakSet()


def forward_signal(number: int, deadline: float, earlier_threads: Collection[threading.Thread]) -> None:
    """Re-raise the signal that has stopped a worker. Call it in the asyncio task that ran the worker.

    Args:
        number: The signal.
        deadline: The monotonic time at which the signal's default action stops waiting for the program to exit.
        earlier_threads: The threads that were running before the worker, and so are no task's.
    """
    if (task := asyncio.current_task()) is not None:
        _worker_tasks.add(task)
    handler: Any = signal.getsignal(number)
    module = getattr(getattr(handler, "func", handler), "__module__", None) or ""
    # `asyncio.run` replaces Python's default for Ctrl-C with an equivalent of its own.
    if handler in (signal.SIG_DFL, signal.default_int_handler) or module == "asyncio.runners":
        _DefaultAction(number, deadline, earlier_threads).start()
    # Event loops have already seen the signal through their wake-up socket. Another worker passes it on when it stops.
    elif callable(handler) and module.partition(".")[0] not in ("asyncio", "uvloop", "rota"):
        signal.raise_signal(number)


class _DefaultAction:
    """Ends a program that has no handler for the signal, unless it is ending by itself.

    A program that runs only workers must get to clean up and exit with 0. Counting asyncio tasks does not recognize it,
    because connection pools have tasks too. Instead, this looks at what the worker's end sets in motion. The program is
    winding down while a worker's task goes on, or another task has been cancelled or has left the `await` at which it
    stood. Once neither holds, nothing was waiting for the worker. If a busy task misleads us, the signal is only
    delayed until the deadline.
    """

    def __init__(self, number: int, deadline: float, earlier_threads: Collection[threading.Thread]) -> None:
        self._number = number
        self._deadline = deadline
        self._earlier_threads = earlier_threads
        self._is_fatal = signal.getsignal(number) is signal.SIG_DFL
        self._loop = asyncio.get_running_loop()
        self._positions = {task: _position(task) for task in asyncio.all_tasks()}
        self._was_ready = False

    def start(self) -> None:
        # A callback, unlike a task, ends silently with its event loop.
        self._loop.call_later(POLL_INTERVAL, self._check)
        if self._is_fatal:
            call_in_daemon_thread("rota-signal", self._end_lingering_process)

    def _check(self) -> None:
        is_ready = not self._is_winding_down() and not (self._is_fatal and self._waits_for_threads())
        # Look twice, since a single look may fall between one task's end and the next one's waking.
        if (is_ready and self._was_ready) or monotonic() > self._deadline:
            self._raise_signal()
        else:
            self._was_ready = is_ready
            self._loop.call_later(POLL_INTERVAL, self._check)

    def _is_winding_down(self) -> bool:
        if not (tasks := [task for task in self._positions if not task.done()]):
            return bool(asyncio.all_tasks(self._loop))  # `asyncio.run` is closing its loop.
        return any(
            task in _worker_tasks or task.cancelling() or _position(task) != self._positions[task] for task in tasks
        )

    def _waits_for_threads(self) -> bool:
        """The default action skips Python's wait for threads, and its exit handlers."""
        later = [thread for thread in task_threads.non_daemons() if thread not in self._earlier_threads]
        return task_threads.time_left() > 0 and not all(map(_is_idle_in_pool, [*task_threads.inherited(), *later]))

    def _end_lingering_process(self) -> None:
        """End a program whose main thread has finished, but whose real work goes on in other threads."""
        threading.main_thread().join()
        time.sleep(LINGER_TIMEOUT)
        while self._waits_for_threads():
            time.sleep(POLL_INTERVAL)
        if any(thread in self._earlier_threads for thread in task_threads.non_daemons()):
            self._raise_signal()

    def _raise_signal(self) -> None:
        if self._is_fatal:
            subprocesses.terminate_now()
            for stream in (sys.stdout, sys.stderr):
                with suppress(AttributeError, OSError, ValueError):
                    stream.flush()
        signal.raise_signal(self._number)


def _position(task: asyncio.Task[Any]) -> list[object]:
    """Return the chain of `await` expressions at which a task is suspended."""
    position: list[object] = []
    coroutine: Any = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        position.append((frame.f_code, frame.f_lasti))
        coroutine = coroutine.cr_await
    return position


def _is_idle_in_pool(thread: threading.Thread) -> bool:
    """Return whether a thread is a `ThreadPoolExecutor`'s that has no call. It would only end at a normal exit."""
    frame = sys._current_frames().get(thread.ident or 0)  # noqa: SLF001 (a documented function)
    return frame is None or (frame.f_globals.get("__name__"), frame.f_code.co_name) == _POOL_LOOP

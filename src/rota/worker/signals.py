"""Signals that stop a worker. The earlier signal handlers come back when its run ends."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Sequence
from types import FrameType
from typing import TYPE_CHECKING, Any

from rota.core import forks
from rota.worker.coroutines import Abandoned

if TYPE_CHECKING:
    from rota.worker.runtime import Runtime


class StopSignals:
    """The signals that came during one run, also while the worker waited for its store.

    In a ``with`` block in the main thread, SIGTERM, SIGINT and SIGHUP stop the worker. If it is a guest on the event
    loop of another program, such as a web server, the program gets the signal afterwards.
    """

    def __init__(self, *, is_guest: bool = False) -> None:
        self.numbers: list[int] = []
        self._is_guest = is_guest
        self._runtime: Runtime | None = None
        self._cancel: Callable[[], object] | None = None
        self._is_blocked = False

    def __enter__(self) -> StopSignals:
        if threading.current_thread() is threading.main_thread():
            if not _active:
                global _owner
                _owner = os.getpid()
                _handlers.extend(map(_Handler, _signals_to_handle()))
            _active.append(self)
        return self

    def __exit__(self, *error: object) -> None:
        self.detach()
        if self in _active:
            if _active == [self]:
                _restore()
            _active.remove(self)
            if not _active and self._is_guest:
                _pass_on(self.numbers)

    def cancel_with(self, cancel: Callable[[], object]) -> None:
        """Call this function at the next signal without a runtime, because the user's resources open or close."""
        self._cancel = cancel

    def attach(self, runtime: Runtime) -> None:
        """Pass further signals on to the runtime."""
        self._runtime = runtime
        if self in _active and hasattr(signal, "pthread_kill"):
            runtime.on_blocked = self._interrupt_main_thread

    def detach(self) -> None:
        """Forget the runtime, which has ended."""
        if self._runtime is not None:
            self._runtime.on_blocked = None
            self._runtime = None
        self._is_blocked = False

    def receive(self, number: int) -> None:
        """Stop the worker. This interrupts any code of the main thread, so it must not take a lock."""
        if self._is_blocked:
            raise Abandoned
        if self.numbers and self._runtime is not None and not self._runtime.has_announced_stop:
            return
        self.numbers.append(number)
        if self._runtime is not None:
            self._runtime.orders.put("signal")
        elif self._cancel is not None:
            cancel, self._cancel = self._cancel, _interrupt
            cancel()

    def _interrupt_main_thread(self) -> None:
        """End a handler that blocks the event loop, after its job was released."""
        self._is_blocked = True
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)


def _pass_on(numbers: Sequence[int]) -> None:
    """Give the program the signal that has stopped the worker. Otherwise, a web server would run on without a worker.

    If the program has no handler, the signal was meant for the worker. Event loops have noticed it themselves.
    """
    for number in numbers[:1]:
        handler: Any = signal.getsignal(number)
        module = getattr(getattr(handler, "func", handler), "__module__", None) or ""
        if callable(handler) and module.partition(".")[0] not in ("_signal", "signal", "asyncio", "uvloop", "rota"):
            signal.raise_signal(number)


class _Handler:
    """The handler of one signal.

    A handler that the program sets during the run may call this one later, or in a process that a task has forked. Then
    it does what the handler before it does.
    """

    def __init__(self, number: signal.Signals) -> None:
        self._number = number
        self._earlier: Any = signal.signal(number, self)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if _active and _owner == os.getpid():
            for one in sorted(_active, key=lambda one: not one._is_blocked):
                one.receive(number)
        elif callable(self._earlier):
            self._earlier(number, frame)
        elif self._earlier is not signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def restore(self) -> None:
        """Set the earlier handler again, unless the program has set its own while the worker ran."""
        present: Any = signal.getsignal(self._number)
        if present is self:
            # ``None`` stands for a handler that was not set by Python, and that Python cannot set again.
            signal.signal(self._number, signal.SIG_DFL if self._earlier is None else self._earlier)


# Several apps may run on one event loop. Only the main thread changes these.
_active: list[StopSignals] = []
_handlers: list[_Handler] = []
_owner = 0
"""The process that has set the signal handlers."""


def _interrupt() -> None:
    """End code that blocks the event loop, or that ignores its cancellation."""
    raise KeyboardInterrupt


def _restore() -> None:
    for handler in _handlers:
        handler.restore()
    _handlers.clear()


def _after_fork() -> None:
    """Let signals end a process that a task has forked, such as those of ``multiprocessing``."""
    _active.clear()
    _restore()


forks.in_child(_after_fork)


def _signals_to_handle() -> list[signal.Signals]:
    # A signal that the parent process made us ignore, as nohup does, stays ignored.
    handled = [number for number in (signal.SIGTERM, signal.SIGINT) if signal.getsignal(number) is not signal.SIG_IGN]
    # A terminal that closes sends SIGHUP. Many programs handle it for a purpose of their own.
    hangup = getattr(signal, "SIGHUP", None)
    if hangup is not None and signal.getsignal(hangup) is signal.SIG_DFL:
        handled.append(hangup)
    return handled

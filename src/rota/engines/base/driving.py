"""Runs the engine's generators in a thread or on an event loop.

What the engine does is written once, as generators that yield whenever they have to wait. Only the waits themselves
have two forms.

An exception can come during a wait: a signal handler raises, or a task is cancelled. If the server may be changing
something at that moment, the generator runs to its end first, so that the result is known (C11).
"""

from __future__ import annotations

import asyncio
import select
import sys
import time
from collections.abc import Generator
from types import FrameType
from typing import Protocol, TypeVar

from rota.core.clock import monotonic

T = TypeVar("T")

# An interrupted operation waits this long for the reply to its statement, in seconds. Then its connection is closed.
_PATIENCE = 5.0


class Wait(Protocol):
    """Something that takes time. It may end early, so the generator has to look whether it can go on."""

    critical: bool
    """Whether the server may be changing something meanwhile."""

    def wait(self, limit: float | None) -> None:
        """Wait in this thread, for ``limit`` seconds at most."""

    async def wait_async(self, limit: float | None) -> None:
        """Wait on the running event loop."""

    def abandon(self) -> None:
        """Give up the connection, because the server does not answer."""


Waits = Generator[Wait, None, T]


class Pause:
    """Wait for a number of seconds."""

    critical = False

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    def wait(self, limit: float | None) -> None:
        time.sleep(self._seconds)

    async def wait_async(self, limit: float | None) -> None:
        await asyncio.sleep(self._seconds)

    def abandon(self) -> None: ...


class Connection(Protocol):
    """The connection of a driver."""

    @property
    def socket(self) -> int:
        """The descriptor of its socket."""

    def finish(self) -> None:
        """Close it."""


class Reply:
    """Wait until the server has sent something, or also until it can be sent more."""

    critical = True

    def __init__(self, connection: Connection, *, sending: bool) -> None:
        self._connection = connection
        self._descriptor: int = connection.socket
        self._sending = sending
        self._poll = select.poll()
        self._poll.register(self._descriptor, select.POLLIN | (select.POLLOUT if sending else 0))

    def wait(self, limit: float | None) -> None:
        self._poll.poll(None if limit is None else limit * 1000)

    async def wait_async(self, limit: float | None) -> None:
        loop = asyncio.get_running_loop()
        ready: asyncio.Future[None] = loop.create_future()
        loop.add_reader(self._descriptor, resolve, ready)
        try:
            if self._sending:
                loop.add_writer(self._descriptor, resolve, ready)
            if limit is None:
                await ready
            else:
                await asyncio.wait((ready,), timeout=limit)
        finally:
            loop.remove_reader(self._descriptor)
            if self._sending:
                loop.remove_writer(self._descriptor)

    def abandon(self) -> None:
        self._connection.finish()

    def has_come(self) -> bool:
        """Return whether the server has sent something, without waiting."""
        return bool(self._poll.poll(0))


def resolve(future: asyncio.Future[None]) -> None:
    """Let the task that awaits a future go on."""
    if not future.done():
        future.set_result(None)


class Interrupt:
    """The first exception that came during a wait, or none.

    No frame of the exception's traceback may refer to it. Such a cycle would keep a connection until Python's garbage
    collector runs.
    """

    def __init__(self) -> None:
        self._error: BaseException | None = None
        self._give_up_at = 0.0

    def __bool__(self) -> bool:
        return self._error is not None

    def postpone(self, error: BaseException, wait: Wait) -> bool:
        """Keep an exception until the end of the operation. Returns False if it has to be raised at once."""
        if self._error is not None:
            # A task may be cancelled several times, but a second Ctrl-C is urgent.
            return isinstance(error, asyncio.CancelledError)
        if not wait.critical or isinstance(error, GeneratorExit):
            return False
        self._error = error
        self._give_up_at = monotonic() + _PATIENCE
        return True

    def limit(self, wait: Wait) -> float | None:
        """Return how long this wait may take. Raises the exception if the server does not answer."""
        if self._error is None:
            return None
        remaining = self._give_up_at - monotonic()
        if remaining <= 0 or not wait.critical:
            wait.abandon()
            self.end()
        return remaining

    def end(self) -> None:
        """Raise the exception, if there was one."""
        error, self._error = self._error, None
        try:
            if error is not None:
                raise error from None
        finally:
            del error


def run(waits: Waits[T]) -> tuple[T, Interrupt]:
    """Run a generator in this thread.

    Returns its result and what interrupted it. The caller has to call ``end`` of the latter.
    """
    interrupt = Interrupt()
    try:
        while True:
            wait = waits.send(None)
            limit = interrupt.limit(wait)
            try:
                wait.wait(limit)
            except BaseException as error:
                if not interrupt.postpone(error, wait):
                    raise
    except StopIteration as end:
        return end.value, interrupt
    except Exception:
        interrupt.end()
        raise
    finally:
        waits.close()


def run_within(waits: Waits[T], seconds: float) -> T:
    """Run a generator in this thread. Raises ``TimeoutError`` if the server is silent for so many seconds."""
    give_up_at = monotonic() + seconds
    try:
        while True:
            next(waits).wait(max(give_up_at - monotonic(), 0))
            if monotonic() >= give_up_at:
                raise TimeoutError(f"the server did not answer within {seconds:g} seconds")
    except StopIteration as end:
        result: T = end.value
        return result


def count_interrupted() -> int:
    """Return how many operations of this thread wait until a signal handler has called the store."""
    count = -1
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        count += frame.f_code is run.__code__
        frame = frame.f_back
    return count


async def run_async(waits: Waits[T]) -> tuple[T, Interrupt]:
    """Run a generator on the running event loop, like ``run``."""
    interrupt = Interrupt()
    try:
        while True:
            wait = waits.send(None)
            limit = interrupt.limit(wait)
            try:
                await wait.wait_async(limit)
            except BaseException as error:
                if not interrupt.postpone(error, wait):
                    raise
    except StopIteration as end:
        return end.value, interrupt
    except Exception:
        interrupt.end()
        raise
    finally:
        waits.close()

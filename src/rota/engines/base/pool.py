"""The connections of an engine, for threads and event loops together.

The pool has no lock, because an interrupted operation could keep it (C11). Each connection has a place. An exception
can come between any two lines, also while an operation takes a place or gives it back, and then the place is lost.
Python deletes it as soon as nothing refers to it any more, and a new place replaces it.
"""

from __future__ import annotations

import asyncio
import time
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from rota.core.clock import monotonic
from rota.core.notifier import ThreadEvent
from rota.engines.base import driving
from rota.engines.base.driving import Waits, resolve
from rota.errors import EngineBusy, StoreClosed

# A firewall may have cut a connection that was idle for longer, without an error. In seconds.
IDLE_LIMIT = 600.0
# An exception can leave a statement running. Its reply is waited for so long, in seconds.
FINISHING_LIMIT = 2.0
# A waiting operation looks so often whether a place was lost, in seconds. If more operations wait than the pool has
# places, each looks less often, because any of them finds the place for the first one.
_LOOK_EVERY = 0.25
# After the server has refused a connection, the next one is tried after so many seconds.
_FULL_FOR = 1.0


class Session(Protocol):
    """A connection to the server."""

    used_at: float

    def is_idle(self) -> bool:
        """Return whether nothing that an operation began is left."""

    def stop(self) -> None:
        """End what an interrupted operation has left."""

    def close(self) -> None:
        """Close the connection."""


class Place:
    """Room for one connection, which is made when an operation needs it."""

    def __init__(self, pool: Pool) -> None:
        self._pool = weakref.ref(pool)
        self.session: Any = None

    def disconnect(self) -> None:
        """Close the connection. The next operation makes a new one."""
        session, self.session = self.session, None
        if session is not None:
            session.close()

    def __del__(self) -> None:
        try:
            self.disconnect()
        finally:
            pool = self._pool()
            if pool is not None:
                pool.replace_lost_place()


class _Turn:
    """Wait until an operation gives a place back."""

    critical = False

    def __init__(self) -> None:
        self.place: Place | None = None
        self.pause = _LOOK_EVERY
        self.wake: Callable[[], object] = lambda: None

    def wait(self, limit: float | None) -> None:
        event = ThreadEvent()
        self.wake = event.set
        if self.place is None:
            event.wait(self.pause)

    async def wait_async(self, limit: float | None) -> None:
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = loop.create_future()
        self.wake = partial(_wake_task, loop, woken)
        timer = loop.call_later(self.pause, resolve, woken)
        try:
            if self.place is None:
                await woken
        finally:
            timer.cancel()

    def abandon(self) -> None: ...


def _wake_task(loop: asyncio.AbstractEventLoop, woken: asyncio.Future[None]) -> None:
    if asyncio._get_running_loop() is loop:
        resolve(woken)
        return
    try:
        loop.call_soon_threadsafe(resolve, woken)
    except RuntimeError:
        # The loop has ended together with the waiting task. Its place is deleted and replaced.
        pass


class Pool:
    """Up to ``size`` connections. The one that was used last is used next."""

    def __init__(self, size: int, patience: float, shown: str) -> None:
        self._size = size
        self._patience = patience
        self._shown = shown
        # An operation on a list is atomic, but one on a deque can fail when another thread changes it.
        self._idle = [Place(self) for _ in range(size)]
        self._places = [weakref.ref(place) for place in self._idle]
        self._turns: list[_Turn] = []
        self._closed = False
        self._full_until = 0.0

    def check_open(self) -> None:
        """Raise ``StoreClosed`` if the engine was closed."""
        if self._closed:
            raise StoreClosed(f"{self._shown} is closed: open the store again")

    def begin_with(self, session: Session) -> None:
        """Give the first operation the connection on which the store was opened."""
        self._idle[-1].session = session

    def note_refusal(self) -> bool:
        """Try no new connection for a while. Returns ``False`` if there is none that operations can wait for."""
        self._full_until = monotonic() + _FULL_FOR
        return self.is_full()

    def is_full(self) -> bool:
        """Return whether operations have to wait for a connection, because the server has just refused another one."""
        return monotonic() < self._full_until and any(
            place is not None and place.session is not None for place in [found() for found in self._places]
        )

    def take(self) -> Waits[Place]:
        """Return a place that no other operation uses. Raises ``EngineBusy`` if there is none for too long."""
        if not self._turns and not self._closed:
            try:
                return self._idle.pop()
            except IndexError:
                pass
        return (yield from self._take_turn())

    def _take_turn(self) -> Waits[Place]:
        if driving.count_interrupted() >= self._size:
            raise EngineBusy(
                f"{self._shown}: a signal handler called the store in the middle of another operation of this thread, "
                "which uses the last connection, so nothing was changed: open the store with a larger pool_size"
            )
        turn = _Turn()
        give_up_at = monotonic() + self._patience
        try:
            while turn.place is None:
                self.check_open()
                if monotonic() > give_up_at:
                    raise EngineBusy(
                        f"{self._shown}: all {self._size} connections of this store were in use for {self._patience:g} "
                        "seconds, so nothing was changed; open it with a larger pool_size"
                    )
                if turn not in self._turns:
                    self._turns.append(turn)
                # A place may have been given back since the last look.
                self._serve_turns()
                turn.pause = min(_LOOK_EVERY * max(1, len(self._turns) / self._size), max(give_up_at - monotonic(), 0))
                yield turn
            place, turn.place = turn.place, None
            return place
        finally:
            if turn in self._turns:
                self._turns.remove(turn)
            if turn.place is not None:
                self.give(turn.place)

    def give(self, place: Place) -> None:
        """Give a place back, whatever its connection is in the middle of."""
        session: Session | None = place.session
        if session is not None:
            if not session.is_idle():
                session.stop()
            session.used_at = monotonic()
            if self._closed or not session.is_idle():
                place.disconnect()
        # Those with a connection are used first.
        self._idle.insert(len(self._idle) if place.session is not None else 0, place)
        if self._turns:
            self._serve_turns()

    def _serve_turns(self) -> None:
        while self._turns and self._idle:
            try:
                place = self._idle.pop()
            except IndexError:
                return
            try:
                turn = self._turns.pop(0)
            except IndexError:
                self._idle.append(place)
                continue
            turn.place = place
            turn.wake()

    def replace_lost_place(self) -> None:
        """Add a place for one that an interrupted operation has lost."""
        if not self._closed:
            place = Place(self)
            self._places = [weakref.ref(place), *(found for found in self._places if found() is not None)]
            self._idle.insert(0, place)
            self._serve_turns()

    def close(self, give_up_at: float) -> None:
        """Close the connections, after the running operations have ended or ``monotonic()`` has reached a time."""
        self._closed = True
        for turn in list(self._turns):
            turn.wake()
        while len(self._idle) < self._size and monotonic() < give_up_at:
            time.sleep(0.005)
        for place in list(self._idle):
            place.disconnect()

"""What all engines with the same memory store share, and how operations run on it."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from itertools import count
from typing import TYPE_CHECKING, TypeVar, TypeVarTuple

from rota.core import forks
from rota.core.clock import monotonic
from rota.core.models import ScheduleRow
from rota.core.notifier import ChannelQueue, Notifier
from rota.engines.base.interrupts import wait_for
from rota.engines.memory.limits import Limits
from rota.engines.memory.line import Line
from rota.engines.memory.monitoring import Watched
from rota.engines.memory.undoing import Refused, Undo
from rota.errors import EngineBusy

if TYPE_CHECKING:
    from rota.engines.memory.batches import Batch
    from rota.engines.memory.schedules import ReservedSchedule

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

# So long an operation waits for other operations and for open transactions, in seconds.
_PATIENCE = 10.0
_PATIENCE_WITH_TRANSACTIONS = 1.0
# On an event loop, ``MemoryEngine.call_async`` waits instead.
_PATIENCE_ON_EVENT_LOOPS = 0.05
_PAUSE = 0.005

_serials = count(1)


class Data:
    """The queues and channels of one store, and the lock around them."""

    __slots__ = (
        "__weakref__",
        "batches",
        "changing",
        "channels",
        "engines",
        "limits",
        "lines",
        "lock",
        "move_note",
        "name",
        "notifier",
        "now",
        "numbers",
        "place",
        "reserved_schedules",
        "schedules",
        "undo",
        "watched",
    )

    def __init__(self, name: str | None, now: Callable[[], int]) -> None:
        self.name = name
        self.now = now
        self.place = f"memory:{next(_serials)}"
        self.lock = threading.Lock()
        self.undo = Undo()
        self.changing: Line | None = None
        """The queue that an operation is changing now, or was changing when an exception cut it off."""
        self.lines: dict[str, Line] = {}
        self.batches: dict[int, Batch] = {}
        self.schedules: dict[str, ScheduleRow] = {}
        self.reserved_schedules: dict[str, ReservedSchedule] = {}
        self.limits = Limits(self.lines)
        self.watched = Watched()
        self.move_note: str | None = None
        """How far a copy to or from this store is, see ``rota.client.transfer``."""
        self.channels: dict[ChannelQueue, None] = {}
        self.notifier = Notifier(reaches_others=False)
        self.engines: set[object] = set()
        """The engines that are open."""
        # Ids and claim tokens come from one counter (C10).
        self.numbers = count(1)
        forks.watch(self)

    def line(self, name: str) -> Line:
        """Return a queue, which is empty if it was never used."""
        return self.lines.get(name) or Line(name, self.undo, self.numbers, self.now, self.limits)

    def find_queues(self) -> list[str]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""
        lines = list(self.lines.values())
        return sorted(line.name for line in lines if line.jobs or line.ended or line.stored or line.suspensions)

    def run(self, line: Line, operation: Callable[[Line, int, *Ts], T], *arguments: *Ts) -> T:
        """Run an operation: all of it happens, or nothing."""
        busy_until = 0.0
        while True:
            lock = self.lock
            if not lock.acquire(False):
                wait_for(lock, patience())
            try:
                if self.changing is not None:
                    self.recover(self.changing)
                now = self.now()
                self.changing = line
                if line.latest <= now <= line.quiet_until:
                    line.latest = now
                    result = operation(line, now, *arguments)
                    self.commit()
                    return result
                line.catch_up(now)
                self.commit()
                # Other threads get their turn, because there may be more to catch up with (C8).
                continue
            except Refused as refused:
                self.commit()
                error = refused.error
            finally:
                lock.release()
            busy_until = busy_until or monotonic() + _PATIENCE_WITH_TRANSACTIONS
            if not isinstance(error, EngineBusy) or is_on_event_loop() or monotonic() >= busy_until:
                raise error
            time.sleep(_PAUSE)

    def run_for_store(self, operation: Callable[[Line, int, *Ts], T], *arguments: *Ts) -> T:
        """Run an operation that belongs to no queue. Its line is empty."""
        return self.run(self.line(""), operation, *arguments)

    def commit(self) -> None:
        """End an operation. Its changes stay from now on."""
        self.undo.steps.clear()
        self.changing = None

    def recover(self, line: Line) -> None:
        """Take back or complete what an interrupted operation has done."""
        self.undo.run()
        line.recover()
        self.changing = None

    def before_fork(self, deadline: float) -> None:
        """Do nothing. If another thread is in the middle of an operation, the child takes back its changes."""

    def after_fork(self, *, child: bool) -> None:
        """Replace the lock in a child, because the thread that had it is not there."""
        if child:
            self.lock = threading.Lock()
            self.notifier.forked()
            self.reserved_schedules.clear()
            for line in self.lines.values():
                if line.locked or line.keys.reserved:
                    # The transactions belong to the parent.
                    line.locked.clear()
                    line.keys.reserved.clear()
                    self.undo.note(line.recover)
                    self.changing = self.changing or line


def patience() -> float:
    """Return how long an operation waits for other operations, in seconds."""
    return _PATIENCE_ON_EVENT_LOOPS if is_on_event_loop() else _PATIENCE


def is_on_event_loop() -> bool:
    """Return whether this thread runs an event loop, which must not be blocked for long."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None:
        return False
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True

"""The event transport on heaps, with no store behind it. This file is the shortest statement of the transport's rules:

- A group delivers its events in order, one at a time. It is *blocked* while its first event is leased, or while a
  delayed `nack` parks it. Otherwise it is *ready*.
- Ready groups take turns. Those that were never claimed go first, and then the least recently claimed.
- A group has the priority of its first event. Priorities only filter, and never change the order.
- A lease that has expired cannot be renewed, but can be settled until its group is claimed again.

Times are integer microseconds, as in the engines, so that both agree at every boundary.
"""

from __future__ import annotations

import itertools
import threading
from collections import deque
from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from typing import Any, NoReturn

from rota.client import options
from rota.client._sync.transport import Lease, Transport
from rota.client.claims import check_job
from rota.client.session import POLL_INTERVAL, Tx
from rota.core import units, validation
from rota.core.clock import Clock, ControllableClock, clock_reader, monotonic
from rota.core.exports import public
from rota.core.rules import TRANSPORT_JOB_OPTIONS
from rota.core.units import Duration

_CLAIMED = 1 << 62
"""Added to the turn of a group that has been claimed, which puts it behind all that have not."""
_STORE_ADVICE = 'use rota.open("memory://").transport() for transactions, dead letters and statistics'


class _Group:
    """The events that share a group ID. A group exists only while it has some."""

    __slots__ = ("attempts", "entry", "events", "id", "lease", "priority", "turn")

    def __init__(self, id: str, priority: int, turn: int) -> None:
        self.id = id
        self.priority = priority
        self.turn = turn
        self.events: deque[tuple[int, Any]] = deque()
        self.attempts = 0
        self.lease: InMemoryLease | None = None
        """The only lease that may be settled. This is the fence against stale consumers."""
        self.entry: tuple[Any, ...] | None = None
        """The group's place in a heap. Its earlier entries are stale, and are skipped rather than removed."""


@public("rota.types")
class InMemoryLease(Lease):
    """A lease on an event of an `InMemoryTransport`."""

    # These shadow the properties of `Lease`, which read a stored job.
    seq: int = 0
    group_id: str = ""
    event: Any = None
    attempts: int = 0
    worker_id: str = ""

    def __init__(self, transport: InMemoryTransport, group: _Group, worker_id: str, now: int, visibility: int) -> None:
        self.seq, self.event = group.events[0]
        self.group_id = group.id
        self.attempts = group.attempts
        self.worker_id = worker_id
        self.deadline = now + visibility
        self._transport = transport
        self._visibility = visibility

    @property
    def id(self) -> int:
        return self.seq

    def heartbeat(self, extend: Duration | None = None, *, tx: Tx = None) -> bool:
        if tx is not None:
            _refuse_transaction()
        return self._transport._renew(self, self._visibility if extend is None else units.positive(extend, "extend"))

    def __getattr__(self, name: str) -> NoReturn:
        # Inherited methods such as `fail` end up here too, so `name` may be one that the caller never wrote.
        raise AttributeError(
            "a lease of an InMemoryTransport has only seq, group_id, event, attempts, worker_id, claim_expires_at and "
            f"heartbeat: settle it with that transport's ack or nack, or {_STORE_ADVICE}"
        )

    def __repr__(self) -> str:
        return f"<Lease {self.seq} of group {self.group_id!r}, attempt {self.attempts}>"


@public()
class InMemoryTransport(Transport):
    """An event transport within one process, with nothing to open or close.

    It is thread-safe, does no I/O, and delivers the published objects themselves. Its leases have `seq`, `group_id`,
    `event`, `attempts`, `worker_id`, `claim_expires_at` and `heartbeat`. For transactions, dead letters and
    statistics, use `rota.open("memory://").transport()`, and to keep events across restarts, another URL.

    Args:
        clock: Replaces the system clock, for example with `rota.testing.ManualClock`.

    Examples:
        >>> transport = rota.InMemoryTransport()
        >>> seq = transport.publish("order-42", "paid")
        >>> lease = transport.claim("worker-1")
        >>> lease.group_id, lease.event
        ('order-42', 'paid')
        >>> transport.ack(lease)
        True
    """

    def __init__(self, clock: Clock | None = None) -> None:
        self._now = clock_reader(clock)
        self._worker_id = validation.new_worker_id()
        self._numbers = itertools.count(1)
        self._groups: dict[str, _Group] = {}
        self._ready: dict[int, list[tuple[int, _Group]]] = {}
        """For each priority, a heap of groups by turn."""
        self._blocked: list[tuple[int, int, _Group]] = []
        """A heap of groups by the last instant of their lease or delay."""
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._waiting = 0
        self._test_clock = clock if isinstance(clock, ControllableClock) else None
        if self._test_clock is not None:
            self._test_clock.subscribe(self._wake)

    def publish(self, group_id: str, event: Any, priority: int = 0, *, tx: Tx = None) -> int:
        if tx is not None:
            _refuse_transaction()
        group_id, priority = validation.name(group_id, "group_id"), units.priority(priority)
        with self._lock:
            return self._append(group_id, event, priority)

    def publish_many(self, events: Iterable[options.Event], *, tx: Tx = None) -> list[int]:
        if tx is not None:
            _refuse_transaction()
        checked = options.events(events)
        with self._lock:
            return [self._append(*event) for event in checked]

    def ack(self, lease: Lease, *, tx: Tx = None) -> bool:
        if tx is not None:
            _refuse_transaction()
        with self._lock:
            if (group := self._group_of(lease)) is None:
                return False
            group.events.popleft()
            group.lease, group.entry, group.attempts = None, None, 0
            if group.events:
                self._make_ready(group)
            else:
                del self._groups[group.id]
            return True

    def ack_batch(self, leases: Iterable[Lease], *, tx: Tx = None) -> int:
        if tx is not None:
            _refuse_transaction()
        leases = list(leases)
        for lease in leases:
            check_job(lease)
        return sum(map(self.ack, leases))

    def nack(self, lease: Lease, delay: Duration = 0, *, tx: Tx = None) -> bool:
        if tx is not None:
            _refuse_transaction()
        parked_for = 0 if delay is None else units.not_negative(delay, "delay")
        with self._lock:
            if (group := self._group_of(lease)) is None:
                return False
            group.lease = None
            if parked_for:
                self._block(group, self._now() + parked_for)
            else:
                self._make_ready(group)
            return True

    def _claim(
        self, worker_id: str | None, n: int, visibility: Duration, min_priority: int | None, wait: Duration
    ) -> list[Lease]:
        """Implement the inherited `claim` and `claim_batch`."""
        worker_id = self._worker_id if worker_id is None else validation.name(worker_id, "worker_id")
        duration = TRANSPORT_JOB_OPTIONS.visibility if visibility is None else units.positive(visibility, "visibility")
        floor = units.MIN_PRIORITY if min_priority is None else units.priority(min_priority, "min_priority")
        timeout = units.not_negative(wait, "wait")
        if timeout and n > 0:
            return self._wait_and_lease(worker_id, n, duration, floor, timeout)
        with self._lock:
            return self._lease(worker_id, n, duration, floor)

    def _wait_and_lease(self, worker_id: str, n: int, visibility: int, floor: int, timeout: int) -> list[Lease]:
        autojump = self._test_clock if self._test_clock is not None and self._test_clock.autojump else None
        read_time = self._now if autojump else lambda: round(monotonic() * units.MICROSECONDS)
        give_up_at = read_time() + timeout
        while True:
            with self._lock:
                leases, pause = self._lease(worker_id, n, visibility, floor), give_up_at - read_time()
                if leases or pause <= 0:
                    return leases
                if self._blocked:
                    pause = min(pause, self._blocked[0][0] + 1 - self._now())
                if autojump is None:
                    self._waiting += 1
                    self._changed.wait(min(units.seconds(pause), POLL_INTERVAL))
                    self._waiting -= 1
            if autojump is not None:
                autojump.jump_to(self._now() + pause)

    def _renew(self, lease: InMemoryLease, extension: int) -> bool:
        with self._lock:
            now = self._now()
            if (group := self._group_of(lease)) is None or lease.deadline < now:
                return False
            lease.deadline = now + extension
            self._block(group, lease.deadline)
            return True

    def _wake(self) -> None:
        with self._lock:
            self._changed.notify_all()

    # The remaining methods need the lock.

    def _append(self, group_id: str, event: Any, priority: int) -> int:
        seq = next(self._numbers)
        if (group := self._groups.get(group_id)) is None:
            group = self._groups[group_id] = _Group(group_id, priority, turn=seq)
            self._make_ready(group)
        group.events.append((seq, event))
        return seq

    def _lease(self, worker_id: str, n: int, visibility: int, floor: int) -> list[Lease]:
        now = self._now()
        self._unblock(now)
        leases: list[Lease] = []
        while len(leases) < n and (group := self._next_ready(floor)):
            group.turn = _CLAIMED + next(self._numbers)
            group.attempts += 1
            group.lease = InMemoryLease(self, group, worker_id, now, visibility)
            self._block(group, now + visibility)
            leases.append(group.lease)
        return leases

    def _group_of(self, lease: Lease) -> _Group | None:
        """Return a lease's group if the lease can still be settled."""
        if not isinstance(lease, InMemoryLease):
            check_job(lease)
            return None
        group = self._groups.get(lease.group_id)
        return group if group is not None and group.lease is lease else None

    def _make_ready(self, group: _Group) -> None:
        group.entry = entry = (group.turn, group)
        heappush(self._ready.setdefault(group.priority, []), entry)
        if self._waiting:
            self._changed.notify_all()

    def _next_ready(self, floor: int) -> _Group | None:
        """Take the ready group whose turn it is, among the priorities from `floor` upwards."""
        while True:
            first = None
            for priority, heap in self._ready.items():
                if priority >= floor and (first is None or heap[0] < first[0]):
                    first = heap
            if first is None:
                return None
            _, group = entry = heappop(first)
            if not first:
                del self._ready[group.priority]
            if group.entry is entry:
                return group

    def _block(self, group: _Group, until: int) -> None:
        group.entry = entry = (until, group.turn, group)
        heappush(self._blocked, entry)
        if self._waiting:  # They may be sleeping until a later deadline.
            self._changed.notify_all()

    def _unblock(self, now: int) -> None:
        """Make the groups ready whose lease or delay is over."""
        blocked = self._blocked
        while blocked and (blocked[0][0] < now or blocked[0][2].entry is not blocked[0]):
            *_, group = entry = heappop(blocked)
            if group.entry is entry:
                self._make_ready(group)
        if len(blocked) > 2 * len(self._groups):  # Stale entries pile up behind a long lease.
            blocked[:] = [entry for entry in blocked if entry[2].entry is entry]
            heapify(blocked)


def _refuse_transaction() -> NoReturn:
    raise TypeError(f"an InMemoryTransport cannot join a transaction: {_STORE_ADVICE}")

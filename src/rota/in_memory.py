"""The event transport on heaps, with no store behind it. This file is the shortest statement of the transport's rules:

- A consumer claims a *lease* on an event. It then removes the event with `ack`, or has it redelivered with `nack`.
- A group delivers its events in order, one at a time. It is *blocked* while its first event is leased, or while a
  delayed `nack` parks it. Otherwise it is *ready*.
- Ready groups take turns. Those that were never claimed go first, and then the least recently claimed.
- A group has the priority of its first event. A claim can filter by priority, which never changes the order.
- A lease that has expired cannot be renewed, but can be settled until its group is claimed again.

`InMemoryTransport` keeps the events and leases, and `_Rotation` decides which group is next. Times are integer
microseconds, as in the engines, so that both agree at every boundary.
"""

from __future__ import annotations

import itertools
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from typing import Any, Generic

from rota.client import options
from rota.client._sync.protocols import Lease, Transport
from rota.client.open_store import POLL_INTERVAL
from rota.model.rules import TRANSPORT_JOB_OPTIONS
from rota.utils import forks, units, validation
from rota.utils.clock import Clock, ControllableClock, clock_reader, monotonic
from rota.utils.exports import public
from rota.utils.generics import T, T_co
from rota.utils.units import Duration


@public()
class InMemoryTransport(Transport[T]):
    """A `Transport` within one process, with nothing to open or close.

    It is thread-safe, does no I/O, and delivers the published objects themselves. For transactions, dead letters and
    statistics, use `rota.open("memory://").transport()`, and to keep events across restarts, another URL.

    Args:
        clock: Replaces the system clock with a `rota.testing.ManualClock`, a function that returns POSIX seconds, or
            an object with such a `now` method.

    Examples:
        >>> transport = rota.InMemoryTransport()
        >>> seq = transport.publish("order-42", "paid")
        >>> lease = transport.claim("worker-1")
        >>> lease.group_id, lease.event
        ('order-42', 'paid')
        >>> transport.ack(lease)
        True
    """

    def __init__(self, clock: Clock | Callable[[], float] | None = None) -> None:
        self._now = clock_reader(clock)
        self._worker_id = validation.new_worker_id()
        self._numbers = itertools.count(1)
        """Numbers events and claims, in the order in which they happen."""
        self._groups: dict[str, _Group] = {}
        self._rotation = _Rotation()
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._waiting = 0
        """How many claims wait for `_changed`. Usually none do, and notifying is not free."""
        self._test_clock = clock if isinstance(clock, ControllableClock) else None
        if self._test_clock is not None:
            self._test_clock.subscribe(self._on_clock_moved)
        self._fork_guard = _ForkGuard(self._groups)

    def publish(self, group_id: str, event: T, priority: int = 0) -> int:
        """Append an event to a group, and return its sequence number."""
        group_id, priority = validation.name(group_id, "group_id"), units.priority(priority)
        with self._lock:
            return self._append(group_id, event, priority)

    def publish_many(self, events: Iterable[options.Event[T]]) -> list[int]:
        """Append several events atomically, and return their sequence numbers."""
        checked = list(options.events(events))
        with self._lock:
            return [self._append(*event) for event in checked]

    def claim(
        self,
        worker_id: str | None = None,
        visibility: Duration = 30,
        min_priority: int | None = None,
        *,
        wait: Duration = 0,
    ) -> InMemoryLease[T] | None:
        """Lease the first event of the next ready group, or return `None` if there is none within `wait` seconds."""
        leases = self._claim(worker_id, 1, visibility, min_priority, wait)
        return leases[0] if leases else None

    def claim_batch(
        self,
        worker_id: str | None = None,
        n: int | None = None,
        visibility: Duration = 30,
        min_priority: int | None = None,
        *,
        wait: Duration = 0,
    ) -> list[InMemoryLease[T]]:
        """Lease the first events of up to `n` ready groups."""
        return self._claim(worker_id, options.batch_size(worker_id, n), visibility, min_priority, wait)

    def ack(self, lease: Lease[T]) -> bool:
        """Remove a handled event and unblock its group. Return False if the lease is no longer valid."""
        with self._lock:
            if (group := self._group_held_by(lease)) is None:
                return False
            group.events.popleft()
            group.lease, group.attempts = None, 0
            if group.events:
                self._rotation.make_ready(group)
                self._wake_claims()
            else:
                self._rotation.remove(group)
                del self._groups[group.id]
            return True

    def ack_batch(self, leases: Iterable[Lease[T]]) -> int:
        """Remove several handled events, and return how many of the leases were valid."""
        checked = [_check_lease(lease) for lease in leases]
        return sum(map(self.ack, checked))

    def nack(self, lease: Lease[T], delay: Duration = 0) -> bool:
        """Redeliver an event after parking its group for `delay` seconds. Return False if the lease is not valid.

        Without a `delay`, the event is redelivered at once and uses another attempt.
        """
        parked_for = 0 if delay is None else units.not_negative(delay, "delay")
        with self._lock:
            if (group := self._group_held_by(lease)) is None:
                return False
            group.lease = None
            if parked_for:
                self._rotation.block(group, until=self._now() + parked_for)
            else:
                self._rotation.make_ready(group)
            self._wake_claims()
            return True

    def close(self) -> None:
        """Do nothing. The transport stays usable."""

    def _claim(
        self, worker_id: str | None, n: int, visibility: Duration, min_priority: int | None, wait: Duration
    ) -> list[InMemoryLease]:
        """Validate the arguments of a claim, convert its durations to microseconds, and carry it out."""
        worker_id = self._worker_id if worker_id is None else validation.name(worker_id, "worker_id")
        length = TRANSPORT_JOB_OPTIONS.visibility if visibility is None else units.positive(visibility, "visibility")
        floor = units.MIN_PRIORITY if min_priority is None else units.priority(min_priority, "min_priority")
        timeout = units.not_negative(wait, "wait")
        if self._fork_guard.has_copied_events:
            raise forks.copied_jobs_error("the transport")
        if timeout and n > 0:
            return self._wait_and_lease(worker_id, n, length, floor, timeout)
        with self._lock:
            return self._lease(worker_id, n, length, floor)

    def _wait_and_lease(self, worker_id: str, n: int, visibility: int, floor: int, timeout: int) -> list[InMemoryLease]:
        """Sleep until something changes or a group is unblocked. A test clock with `autojump` skips the sleep."""
        jumping_clock = self._test_clock if self._test_clock is not None and self._test_clock.autojump else None
        # A timeout is in real time unless the clock jumps, because a frozen clock would never reach it.
        stopwatch = self._now if jumping_clock else lambda: round(monotonic() * units.MICROSECONDS)
        give_up_at = stopwatch() + timeout
        while True:
            with self._lock:
                leases = self._lease(worker_id, n, visibility, floor)
                pause = give_up_at - stopwatch()
                if leases or pause <= 0:
                    return leases
                if (unblocks_at := self._rotation.next_unblock()) is not None:
                    pause = min(pause, unblocks_at - self._now())
                if jumping_clock is None:
                    self._waiting += 1
                    self._changed.wait(min(units.seconds(pause), POLL_INTERVAL))
                    self._waiting -= 1
            if jumping_clock is not None:  # Outside the lock, because the clock calls back.
                jumping_clock.jump_to(self._now() + pause)

    def _renew(self, lease: InMemoryLease, extension: int) -> bool:
        with self._lock:
            now = self._now()
            if (group := self._group_held_by(lease)) is None or lease._deadline < now:
                return False
            lease._deadline = now + extension
            self._rotation.block(group, until=lease._deadline)
            self._wake_claims()  # The lease may now end sooner.
            return True

    def _on_clock_moved(self) -> None:
        with self._lock:
            self._wake_claims()

    # The remaining methods need the lock.

    def _append(self, group_id: str, event: Any, priority: int) -> int:
        """Add an event to its group. Only a new group becomes ready: any other keeps its place."""
        seq = next(self._numbers)
        if (group := self._groups.get(group_id)) is None:
            group = self._groups[group_id] = _Group(group_id, priority, turn=seq)
            self._rotation.make_ready(group)
            self._wake_claims()
        group.events.append((seq, event))
        return seq

    def _lease(self, worker_id: str, n: int, visibility: int, floor: int) -> list[InMemoryLease]:
        """Lease up to `n` events with a priority of at least `floor`, and send their groups to the back."""
        now, rotation = self._now(), self._rotation
        rotation.unblock(now, group_count=len(self._groups))
        leases: list[InMemoryLease] = []
        while len(leases) < n and (group := rotation.take_next(floor)):
            group.turn = _BEHIND_NEW_GROUPS + next(self._numbers)
            group.attempts += 1
            group.lease = InMemoryLease(self, group, worker_id, now, visibility)
            rotation.block(group, until=now + visibility)
            leases.append(group.lease)
        return leases

    def _group_held_by(self, lease: Lease) -> _Group | None:
        """Return a lease's group, or `None` if the lease was settled or replaced, or is from another transport."""
        group = self._groups.get(_check_lease(lease).group_id)
        return group if group is not None and group.lease is lease else None

    def _wake_claims(self) -> None:
        if self._waiting:
            self._changed.notify_all()


@public("rota.types")
class InMemoryLease(Generic[T_co]):
    """A `Lease` on an event of an `InMemoryTransport`. Settle it with that transport's `ack` or `nack`."""

    def __init__(self, transport: InMemoryTransport, group: _Group, worker_id: str, now: int, visibility: int) -> None:
        self.seq, event = group.events[0]
        self.event: T_co = event
        self.group_id = group.id
        self.attempts = group.attempts
        self.worker_id = worker_id
        self._transport = transport
        self._visibility = visibility
        self._deadline = now + visibility

    @property
    def claim_expires_at(self) -> float:
        """When the lease expires, in POSIX seconds."""
        return units.seconds(self._deadline)

    def heartbeat(self, extend: Duration | None = None) -> bool:
        """Renew the lease for `extend` seconds, or for the claim's visibility. Return False if it has ended."""
        return self._transport._renew(self, self._visibility if extend is None else units.positive(extend, "extend"))

    def __repr__(self) -> str:
        return f"<Lease {self.seq} of group {self.group_id!r}, attempt {self.attempts}>"


def _check_lease(lease: Lease) -> Lease:
    if not hasattr(lease, "group_id"):
        raise TypeError(f"lease must be what claim() returned, got {lease!r}")
    return lease


_BEHIND_NEW_GROUPS = 1 << 62
"""Added to the turn of a group that has been claimed. A new group's turn is the sequence number of its first event."""


@dataclass(slots=True, eq=False)
class _Group:
    """The events that share a group ID. A group exists only while it has some."""

    id: str
    priority: int
    turn: int
    """Unique among groups. The lowest is served first."""
    events: deque[tuple[int, Any]] = field(default_factory=deque)
    """Each event with its sequence number, oldest first."""
    attempts: int = 0
    """How often the first event has been delivered."""
    lease: InMemoryLease | None = None
    """The only lease that may be settled. This is the fence against stale consumers."""
    entry: tuple[Any, ...] | None = None
    """The group's current place in the `_Rotation`."""


class _ForkGuard:
    """Tells a forked child whether it has a copy of events that were waiting in its parent."""

    def __init__(self, groups: dict[str, _Group]) -> None:
        self.has_copied_events = False
        self._groups = groups
        self._is_forking = False
        forks.watch(self)

    def before_fork(self, deadline: float) -> None:
        self._is_forking = True

    def after_fork(self, *, child: bool) -> None:
        # After a fork in C, this comes late and without `before_fork`, so the events may be the child's own.
        if child and self._is_forking:
            self.has_copied_events = any(len(each.events) > 1 or not each.lease for each in self._groups.values())
        self._is_forking = False


class _Rotation:
    """Keeps each group either ready or blocked, and serves the ready ones in turn.

    Removing an item from the middle of a heap is slow, so a group that moves leaves its old entry behind. An entry is
    stale, and is skipped, unless it is the group's `entry`.
    """

    def __init__(self) -> None:
        self._ready: defaultdict[int, list[tuple[int, _Group]]] = defaultdict(list)
        """For each priority, a heap of groups by turn."""
        self._blocked: list[tuple[int, int, _Group]] = []
        """A heap of groups by the last instant of their lease or delay, and then by turn."""

    def make_ready(self, group: _Group) -> None:
        group.entry = entry = (group.turn, group)
        heappush(self._ready[group.priority], entry)

    def block(self, group: _Group, until: int) -> None:
        group.entry = entry = (until, group.turn, group)
        heappush(self._blocked, entry)

    def remove(self, group: _Group) -> None:
        group.entry = None

    def take_next(self, floor: int) -> _Group | None:
        """Take the ready group whose turn it is, among the priorities from `floor` upwards."""
        while True:
            best_heap = None
            for priority, heap in self._ready.items():
                if priority >= floor and (best_heap is None or heap[0] < best_heap[0]):
                    best_heap = heap
            if best_heap is None:
                return None
            _, group = entry = heappop(best_heap)
            if not best_heap:
                del self._ready[group.priority]
            if group.entry is entry:
                return group

    def unblock(self, now: int, group_count: int) -> None:
        """Make the groups ready whose lease or delay is over, and keep the heap in proportion to `group_count`."""
        blocked = self._blocked
        while blocked:
            until, _, group = entry = blocked[0]
            if group.entry is entry:
                if until >= now:
                    break
                self.make_ready(group)
            heappop(blocked)
        if len(blocked) > 2 * group_count:  # Stale entries pile up behind a lease that ends before theirs.
            blocked[:] = [entry for entry in blocked if entry[2].entry is entry]
            heapify(blocked)

    def next_unblock(self) -> int | None:
        """Return the first instant at which `unblock` may have work, or `None` if no group is blocked."""
        return self._blocked[0][0] + 1 if self._blocked else None

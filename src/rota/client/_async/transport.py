"""``AsyncTransport`` and ``AsyncLease``. ``tools/make_sync.py`` writes their sync form."""

from __future__ import annotations

from typing import Any

from rota.client._async.job import AsyncJob
from rota.client._async.queue import AsyncQueue
from rota.client.payloads import ENCODED, decode
from rota.client.transaction_base import Tx
from rota.core import units
from rota.core.units import Duration
from rota.errors import StoreClosed


class AsyncLease(AsyncJob):
    """A claimed job in the words of an event transport."""

    __slots__ = ()

    @property
    def seq(self) -> int:
        """The id of the job. Later events have higher ones."""
        return self._claim.id

    @property
    def group_id(self) -> str:
        """The group of the event."""
        return self._claim.group or ""

    @property
    def event(self) -> Any:
        """What was published."""
        return self.payload

    @property
    def job(self) -> AsyncJob:
        """The lease as a job, with ``heartbeat``, ``fail``, ``attempts`` and the rest."""
        return self


class AsyncTransport:
    """An ordered queue with the calls of an event transport. ``store.queue`` with the same name has all others.

    Contract: T.
    """

    def __init__(self, queue: AsyncQueue) -> None:
        self._queue = queue

    async def publish(self, group_id: str, event: Any, priority: int = 0, *, tx: Tx = None) -> int:
        """Append an event to its group and return its ``seq``.

        The first event of a group decides the priority of the group. Contract: T2.
        """
        if group_id is None:
            raise TypeError("group_id must be a str, because every event of a transport has a group, got None")
        return await self._queue._enqueue(self._queue._new_job(event, group_id, priority=priority), tx)

    async def claim(
        self,
        worker_id: str | None = None,
        visibility: Duration = 30,
        min_priority: int | None = None,
        *,
        wait: Duration = 0,
    ) -> AsyncLease | None:
        """Lease the first event of the group whose turn it is, or return ``None`` if there is none within ``wait``.

        Groups with a priority below ``min_priority`` are left out. Contract: T1, T2.
        """
        queue = self._queue
        claims = await queue._claim(worker_id, 1, visibility, min_priority, wait)
        if not claims:
            return None
        payload = claims[0].payload
        # Without the call for most events in memory.
        return AsyncLease(claims[0], decode(queue._codec, payload) if type(payload) in ENCODED else payload, queue)

    async def ack(self, lease: AsyncLease, *, tx: Tx = None) -> bool:
        """End an event that was handled, and return whether the lease was valid. Contract: T3."""
        return await self._queue._settle(lease, tx, "ack")

    async def nack(self, lease: AsyncLease, delay: Duration = 0, *, tx: Tx = None) -> bool:
        """Hand the event out again, at once or after ``delay`` seconds. Its group waits for it. Contract: T4, T5."""
        pause = units.pause(delay, "delay")
        return await self._queue._settle(lease, tx, "retry", pause)

    def close(self) -> None:
        """End the use of this object. The store stays open."""
        closed: Any = _ClosedQueue()
        self._queue = closed


class _ClosedQueue:
    def __getattr__(self, name: str) -> Any:
        raise StoreClosed("this transport is closed: open it again with store.transport(name)")

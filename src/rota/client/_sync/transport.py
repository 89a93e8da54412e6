# Generated from _async/transport.py by tools/generate.py. Do not edit.
"""The event transport in a store."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Generic

from rota.client import options
from rota.client._sync import leases
from rota.client._sync.job import Job
from rota.client._sync.protocols import Lease, Transport
from rota.client._sync.queue import Queue
from rota.client.transactions import Tx
from rota.model.job_spec import JobSpec
from rota.utils import units, validation
from rota.utils.exports import public
from rota.utils.generics import T, T_co
from rota.utils.units import Duration


@public("rota.types")
class StoredLease(Generic[T_co]):
    """A `Lease` on an event in a store. Settle it with its transport's `ack` or `nack`."""

    def __init__(self, job: Job[T_co]) -> None:
        self._job = job

    @property
    def job(self) -> Job[T_co]:
        """The job that stores the event, for what only a store offers, such as `fail` and `progress`."""
        return self._job

    @property
    def seq(self) -> int:
        """The event's sequence number, which is also its job ID. Later events have higher numbers."""
        return self._job.id

    @property
    def group_id(self) -> str:
        """The event's group."""
        return self._job.group or ""

    @property
    def event(self) -> T_co:
        """The published event.

        Raises:
            PayloadError: If the codec cannot decode it. The event blocks its group until you call `lease.job.fail()`.
        """
        return self._job.payload

    @property
    def attempts(self) -> int:
        """The number of this delivery, starting at 1."""
        return self._job.attempts

    @property
    def worker_id(self) -> str:
        """The consumer that holds the lease."""
        return self._job.worker_id

    @property
    def claim_expires_at(self) -> float:
        """When the lease expires, in POSIX seconds, as of the last heartbeat."""
        return self._job.claim_expires_at

    def heartbeat(self, extend: Duration | None = None, *, tx: Tx = None) -> bool:
        """Renew the lease.

        Args:
            extend: Seconds from now until the lease expires. Defaults to the claim's visibility timeout.
            tx: A store transaction or your own database connection to commit with.

        Returns:
            True, or False if the lease has expired or was settled, in which case nothing changes.

        Raises:
            LeaseLost: Instead of returning False, if `tx` is given.
        """
        return self._job.heartbeat(extend, tx=tx)

    def __repr__(self) -> str:
        return f"<Lease {self.seq} of group {self.group_id!r}, attempt {self.attempts}>"


@public("rota.types")
class StoredTransport(Transport[T]):
    """A transport in a store, created with `store.transport()`. Its writes can join a transaction.

    It is stored as an ordered queue, so `store.queue()` with the same name gives access to its statistics and dead
    letters.
    """

    def __init__(self, queue: Queue[T]) -> None:
        self._queue = queue

    def publish(
        self,
        group_id: str,
        event: T,
        priority: int = 0,
        *,
        unique_key: str | None = None,
        unique_for: Duration | None = None,
        tx: Tx = None,
    ) -> int:
        """Append an event to a group.

        Args:
            group_id: The ordering key, such as an order or account ID.
            event: Any value that the codec can encode. On `memory://` without a codec, the object itself is delivered.
            priority: The group's priority, which `claim` can filter on. It only applies if the group is empty.
            unique_key: Deduplication key. While one event of the transport holds it, no other is stored with it.
            unique_for: Hold the key until the event is acked or dead, and for at least this many seconds from now.
                Set it to retry safely, since a consumer may already have handled the first copy.
            tx: A store transaction or your own database connection to commit with.

        Returns:
            The sequence number of the new event, or of the earlier one that holds `unique_key`.

        Raises:
            PayloadError: If the event cannot be encoded or is too large.
            ValueError: If `unique_for` is given without a `unique_key`.
            DuplicateJob: If an event of another group holds the key.
        """
        group = validation.name(group_id, "group_id")
        return self._queue.enqueue(
            event, group=group, priority=priority, unique_key=unique_key, unique_for=unique_for, tx=tx
        )

    def publish_many(self, events: Iterable[options.Event[T]], *, tx: Tx = None) -> list[int]:
        """Append several events atomically, in one operation.

        Args:
            events: Tuples of the arguments of `publish`: `(group_id, event)` or `(group_id, event, priority)`.
            tx: A store transaction or your own database connection to commit with.

        Returns:
            The events' sequence numbers, in order.

        Raises:
            PayloadError: If any event cannot be encoded or is too large. Nothing is stored.
        """
        specs = (JobSpec(event, group=group, priority=priority) for group, event, priority in options.events(events))
        return self._queue.enqueue_many(specs, tx=tx)

    def claim(
        self,
        worker_id: str | None = None,
        visibility: Duration = 30,
        min_priority: int | None = None,
        *,
        wait: Duration = 0,
    ) -> StoredLease[T] | None:
        """Lease the oldest event of the least recently served group that has no event in flight.

        Args:
            worker_id: Identifies the consumer. Defaults to an ID generated for this process.
            visibility: Lease duration in seconds, after which the event is redelivered.
            min_priority: Ignore groups with a lower priority.
            wait: Maximum number of seconds to wait for an event.

        Returns:
            The lease, or `None` if no event became available in time.
        """
        claimed = self._claim(worker_id, 1, visibility, min_priority, wait)
        return claimed[0] if claimed else None

    def claim_batch(
        self,
        worker_id: str | None = None,
        n: int | None = None,
        visibility: Duration = 30,
        min_priority: int | None = None,
        *,
        wait: Duration = 0,
    ) -> list[StoredLease[T]]:
        """Lease the oldest events of several groups, in one operation.

        Args:
            worker_id: Identifies the consumer. Defaults to an ID generated for this process.
            n: Maximum number of events, which is required.
            visibility: Lease duration in seconds, after which an event is redelivered.
            min_priority: Ignore groups with a lower priority.
            wait: Maximum number of seconds to wait for the first event.

        Returns:
            Up to `n` leases in round-robin order, with at most one for each group.

        Raises:
            TypeError: If `n` is missing.
        """
        return self._claim(worker_id, options.batch_size(worker_id, n), visibility, min_priority, wait)

    def _claim(
        self, worker_id: str | None, n: int, visibility: Duration, min_priority: int | None, wait: Duration
    ) -> list[StoredLease[T]]:
        context = self._queue.context
        claimed = leases.claim(context, worker_id, n, visibility, min_priority, wait)
        return [StoredLease(Job(context, claim)) for claim in claimed]

    def ack(self, lease: Lease[T], *, tx: Tx = None) -> bool:
        """Remove a handled event and unblock its group.

        Args:
            lease: The event's lease. An expired lease still works until its group is claimed again, or the event
                itself expires or is dead-lettered.
            tx: A store transaction or your own database connection to commit with.

        Returns:
            True, or False if the lease is no longer valid, in which case nothing changes.

        Raises:
            LeaseLost: Instead of returning False, if `tx` is given.
        """
        job = _as_job(lease)
        return leases.belongs_to(self._queue.context, job, tx) and job.ack(tx=tx)

    def ack_batch(self, leases: Iterable[Lease[T]], *, tx: Tx = None) -> int:
        """Remove several handled events in one operation, skipping those whose lease is no longer valid.

        Args:
            leases: The events' leases.
            tx: A store transaction or your own database connection to commit with.

        Returns:
            The number of distinct events acknowledged.

        Raises:
            LeaseLost: If `tx` is given and any lease is invalid. Nothing changes.
        """
        return self._queue.ack_batch(map(_as_job, leases), tx=tx)

    def nack(self, lease: Lease[T], delay: Duration = 0, *, tx: Tx = None) -> bool:
        """Return an event to the head of its group for redelivery.

        Without a `delay`, the event is redelivered at once and uses another attempt, so a brief failure can use up
        all of a stored transport's `max_attempts`. After a handler's error, prefer `lease.job.retry(error)`,
        which backs off and records the error.

        Args:
            lease: The event's lease. An expired lease still works until its group is claimed again, or the event
                itself expires or is dead-lettered.
            delay: Seconds to hold back the whole group.
            tx: A store transaction or your own database connection to commit with.

        Returns:
            True, or False if the lease is no longer valid, in which case nothing changes.

        Raises:
            LeaseLost: Instead of returning False, if `tx` is given.
        """
        if delay is not None:
            units.not_negative(delay, "delay")
        job = _as_job(lease)
        return leases.belongs_to(self._queue.context, job, tx) and job.retry(delay=delay or 0, tx=tx)

    def close(self) -> None:
        """Do nothing. The store owns all resources, so the transport stays usable until the store is closed."""


def _as_job[T](lease: Lease[T]) -> Job[T]:
    if not isinstance(lease, StoredLease):
        raise TypeError(f"lease must be a lease that this transport's claim() returned, got {lease!r}")
    return lease.job

# Generated from _async/protocols.py by tools/generate.py. Do not edit.
"""What all event transports have in common, with or without a store."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol, runtime_checkable

from rota.client import options
from rota.utils.exports import public
from rota.utils.generics import T, T_co
from rota.utils.units import Duration


@public()
@runtime_checkable
class Lease(Protocol[T_co]):
    """A claimed event. While the lease is valid, no other consumer gets an event from its group."""

    @property
    def seq(self) -> int:
        """The event's sequence number. Later events have higher numbers."""
        ...

    @property
    def group_id(self) -> str:
        """The event's group."""
        ...

    @property
    def event(self) -> T_co:
        """The published event.

        Raises:
            PayloadError: If the codec of a stored transport cannot decode it.
        """
        ...

    @property
    def attempts(self) -> int:
        """The number of this delivery, starting at 1."""
        ...

    @property
    def worker_id(self) -> str:
        """The consumer that holds the lease."""
        ...

    @property
    def claim_expires_at(self) -> float:
        """When the lease expires, in POSIX seconds, as of the last heartbeat."""
        ...

    def heartbeat(self, extend: Duration | None = None) -> bool:
        """Renew the lease.

        Args:
            extend: Seconds from now until the lease expires. Defaults to the claim's visibility timeout.

        Returns:
            True, or False if the lease has expired or was settled, in which case nothing changes.
        """
        ...


@public()
@runtime_checkable
class Transport(Protocol[T]):
    """An event transport with FIFO order per group. Use this protocol in annotations, to accept any transport.

    Each group has at most one event in flight, and groups are served round robin. The type parameter is the event
    type, as in `Transport[Order]`, and defaults to `Any`.

    Examples:
        >>> transport = store.transport("orders")
        >>> seq = transport.publish("order-42", "paid")
        >>> lease = transport.claim("worker-1")
        >>> lease.group_id, lease.event
        ('order-42', 'paid')
        >>> transport.ack(lease)
        True
    """

    def publish(self, group_id: str, event: T, priority: int = 0) -> int:
        """Append an event to a group.

        Args:
            group_id: The ordering key, such as an order or account ID.
            event: Any value that the store's codec can encode. In memory and without a codec, the object itself is
                delivered.
            priority: The group's priority, which `claim` can filter on. It only applies if the group is empty.

        Returns:
            The event's sequence number.

        Raises:
            PayloadError: If the event cannot be encoded or is too large.
        """
        ...

    def publish_many(self, events: Iterable[options.Event[T]]) -> list[int]:
        """Append several events atomically, in one operation.

        Args:
            events: Tuples of the arguments of `publish`: `(group_id, event)` or `(group_id, event, priority)`.

        Returns:
            The events' sequence numbers, in order.

        Raises:
            PayloadError: If any event cannot be encoded or is too large. Nothing is stored.
        """
        ...

    def claim(
        self,
        worker_id: str | None = None,
        visibility: Duration = 30,
        min_priority: int | None = None,
        *,
        wait: Duration = 0,
    ) -> Lease[T] | None:
        """Lease the oldest event of the least recently served group that has no event in flight.

        Args:
            worker_id: Identifies the consumer. Defaults to an ID generated for this process.
            visibility: Lease duration in seconds, after which the event is redelivered.
            min_priority: Ignore groups with a lower priority.
            wait: Maximum number of seconds to wait for an event.

        Returns:
            The lease, or `None` if no event became available in time.
        """
        ...

    def claim_batch(
        self,
        worker_id: str | None = None,
        n: int | None = None,
        visibility: Duration = 30,
        min_priority: int | None = None,
        *,
        wait: Duration = 0,
    ) -> Sequence[Lease[T]]:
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
        ...

    def ack(self, lease: Lease[T]) -> bool:
        """Remove a handled event and unblock its group.

        Args:
            lease: The event's lease. An expired lease still works until its group is claimed again or, in a store,
                the event itself expires or is dead-lettered.

        Returns:
            True, or False if the lease is no longer valid, in which case nothing changes.
        """
        ...

    def ack_batch(self, leases: Iterable[Lease[T]]) -> int:
        """Remove several handled events in one operation, skipping those whose lease is no longer valid.

        Args:
            leases: The events' leases.

        Returns:
            The number of distinct events acknowledged.
        """
        ...

    def nack(self, lease: Lease[T], delay: Duration = 0) -> bool:
        """Return an event to the head of its group for redelivery.

        Without a `delay`, the event is redelivered at once and uses another attempt, so a brief failure can use up
        all of a stored transport's `max_attempts`.

        Args:
            lease: The event's lease. An expired lease still works until its group is claimed again or, in a store,
                the event itself expires or is dead-lettered.
            delay: Seconds to hold back the whole group.

        Returns:
            True, or False if the lease is no longer valid, in which case nothing changes.
        """
        ...

    def close(self) -> None:
        """Do nothing. A transport owns no resources, so it stays usable."""
        ...

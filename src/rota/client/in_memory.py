"""A transport that needs no store."""

from __future__ import annotations

from rota.client import connect
from rota.client._sync.transport import Transport
from rota.core.clock import Clock


class InMemoryTransport(Transport):
    """An event transport on a private memory store, with nothing to open or close.

    It is thread-safe, does no I/O, and delivers the published objects themselves. To keep events across restarts or
    share them between processes, use `rota.open(url).transport()`, which has the same methods.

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
        super().__init__(connect.open("memory://", clock=clock).transport()._queue)

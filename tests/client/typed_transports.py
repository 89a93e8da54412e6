# pyright: strict, reportUnnecessaryTypeIgnoreComment=true
"""One annotation accepts every transport. tests/tasks/test_example.py runs mypy and pyright on this file."""

from typing import assert_type

import rota
from rota.types import StoredLease


def forward(source: rota.Transport, target: rota.Transport) -> None:
    if lease := source.claim(wait=1):
        assert_type(lease, rota.Lease)
        lease.heartbeat(lease.attempts * 10)
        target.publish(lease.group_id, lease.event)
        source.ack(lease)
        source.ack(lease, tx=None)  # type: ignore[call-arg]
        lease.fail()  # type: ignore[attr-defined]
    source.ack_batch(source.claim_batch(n=10))


async def discard(transport: rota.AsyncTransport) -> None:
    if lease := await transport.claim():
        await lease.heartbeat()
        await transport.ack(lease)


async def use_every_transport(store: rota.Store, async_store: rota.AsyncStore) -> None:
    forward(rota.InMemoryTransport(), store.transport())
    forward(store.transport(), rota.InMemoryTransport())
    await discard(async_store.transport())
    forward(async_store.transport(), store.transport())  # type: ignore[arg-type]


def use_the_store(store: rota.Store) -> None:
    if lease := store.transport().claim():
        assert_type(lease, StoredLease)
        with store.transaction() as tx:
            store.transport().ack(lease, tx=tx)

"""A transport is a view of an ordered queue. Contract: T."""

from __future__ import annotations

from typing import Any


def test_transport_and_queue_share_their_jobs(store: Any) -> None:
    transport, queue = store.transport("events"), store.queue("events")
    event = object()
    seq = transport.publish("ada", event)
    queue.enqueue({"text": True}, group="bob")

    assert queue.get_job(seq).payload is event
    assert transport.claim().event is event
    assert queue.claim_one().payload == {"text": True}


def test_transport_stays_usable_after_close(store: Any) -> None:
    transport = store.transport("events")
    transport.close()

    seq = transport.publish("ada", "event")
    assert transport.claim().seq == seq


def test_event_keeps_its_identity_on_every_route(open_store: Any) -> None:
    """Contract: T6."""
    store, other, event = open_store("memory://routes"), open_store("memory://routes"), object()
    queue = store.queue("events", max_running=5)
    transport = store.transport("events")

    queue.enqueue(event, group="first write")
    other.queue("events").enqueue(event, group="other client")
    with store.transaction() as tx:
        tx.enqueue("events", event, group="transaction")

    assert [lease.event for lease in transport.claim_batch(n=9)] == [event] * 3

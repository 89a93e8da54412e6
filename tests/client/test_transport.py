"""A transport is a view of an ordered queue. Contract: T."""

from __future__ import annotations

from typing import Any

import pytest

from rota.errors import StoreClosed


def test_the_queue_with_the_same_name_has_the_same_jobs(store: Any) -> None:
    transport, queue = store.transport("events"), store.queue("events")
    event = object()
    seq = transport.publish("ada", event)
    queue.enqueue({"text": True}, group="bob")

    assert queue.get_job(seq).payload is event
    assert queue.claim_one().payload is event
    assert transport.claim().event == {"text": True}


def test_a_closed_transport_leaves_the_store_open(store: Any) -> None:
    transport = store.transport("events")
    transport.close()

    with pytest.raises(StoreClosed, match="this transport is closed"):
        transport.claim()
    assert store.transport("events").claim() is None

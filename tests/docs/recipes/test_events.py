"""The recipes in the guide to events."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

import rota


def test_even_the_first_event_can_have_headers(tmp_path: Path) -> None:
    url, codec = f"sqlite:///{tmp_path}/events.db", rota.TypedCodec(timedelta)
    with rota.open(url) as store:
        store.transport("delays", codec=codec)
        for days in (1, 2):
            store.queue("delays", codec=codec).enqueue(timedelta(days), group="order-21", headers={"source": "shop"})

    with rota.open(url) as store:
        transport = store.transport("delays", codec=codec)
        lease = transport.claim()

        assert (lease.job.payload, lease.job.headers) == (timedelta(1), {"source": "shop"})
        assert transport.claim() is None


def test_tasks_recover_in_a_new_queue_after_a_transport_has_taken_theirs(url: str) -> None:
    def ping() -> None: ...

    with rota.open(url) as store:
        old, new = rota.App(store), rota.App(store)
        task = old.task(ping)
        task.enqueue()
        assert old.drain() == 1
        store.schedules.put("ping", 3600, task.item())
        store.transport("default").claim()
        with pytest.raises(ValueError, match="is a transport"):
            task.enqueue()

        task = new.task(queue="tasks")(ping)
        store.schedules.put("ping", 3600, task.item())
        task.enqueue()
        store.schedules.run_now("ping")

        assert new.drain() == 2

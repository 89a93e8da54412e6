"""A worker makes a queue a transport if its app has opened one. Contract: the transport's differences from a queue."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker.maintenance import reporter
from support.wait import until


def is_transport(store: rota.Store) -> bool:
    return store.session.engine.queue("orders", {}).options().transport


def test_the_declaration_moves_with_the_app(tmp_path: Path) -> None:
    app, url = rota.App("memory://"), f"sqlite:///{tmp_path}/jobs.db"
    app.store.transport("orders")
    app.handler("orders")(print)
    app.close()

    app.bind(url).run(burst=True)
    app.close()

    with rota.open(url) as store, pytest.raises(ValueError, match="group"):
        store.queue("orders").enqueue("without a group")


def test_plain_jobs_are_served_first(tmp_path: Path, running: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reporter, "INTERVAL", 0.02)
    url, handled = f"sqlite:///{tmp_path}/jobs.db", list[int]()
    with rota.open(url) as producer, rota.open(url) as store:
        producer.queue("orders").enqueue(1)
        app = rota.App(store)
        store.transport("orders")
        app.handler("orders")(lambda job: handled.append(job.payload))

        worker = running(app)
        until(lambda: is_transport(producer))
        worker.stop()

    assert handled == [1]

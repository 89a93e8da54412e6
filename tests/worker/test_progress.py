"""Progress reports. Contract: Q16."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import nullcontext

import pytest

import rota
from rota.worker import heartbeat
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import SQLITE, WorkerThread, counts
from worker.process_app import act, app


def test_progress_is_stored_before_the_lease_needs_renewal(
    store: rota.Store, running: Callable[..., WorkerThread], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(heartbeat, "RENEWAL_FRACTION", FOREVER)
    own, was_seen = rota.App(store), threading.Event()

    @own.task
    def count() -> int:
        for page in range(1, 51):
            rota.current_job().progress(page / 100, f"page {page} of 100")
        assert was_seen.wait(WAIT_TIMEOUT)
        rota.current_job().progress(1)
        return 100

    result = count.enqueue()
    running(own)
    records = result.watch()
    assert next(record for record in records if record.progress == (0.5, "page 50 of 100")).state == "processing"
    was_seen.set()
    *_, last = records
    assert (last.result, last.progress) == (100, (1.0, ""))


@pytest.mark.long
@SQLITE
def test_child_process_can_report_progress(store: rota.Store, running: Callable[..., WorkerThread]) -> None:
    app.bind(store)
    result = act.enqueue("progress", [0.5, "half"])
    running(app)
    until(lambda: counts(app) == {"acked": 1})
    assert result.record().progress == (0.5, "half")  # type: ignore[union-attr]


@pytest.mark.parametrize("in_transaction", [False, True])
def test_ack_stores_the_last_report(store: rota.Store, in_transaction: bool) -> None:
    app = rota.App(store)

    @app.task(keep_done=60)
    def export() -> None:
        rota.current_job().progress(1, "exported")
        with store.transaction() if in_transaction else nullcontext() as tx:
            rota.current_job().ack(tx=tx)

    result = export.enqueue()
    app.drain()
    assert (result.record().state, result.record().progress.text) == ("done", "exported")

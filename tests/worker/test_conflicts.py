"""A queue whose declared options cannot be stored does not stop the others. Contract: K9."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.faults import Faults
from support.probes import address_of, get
from support.wait import WAIT_TIMEOUT, until
from support.workers import MEMORY, is_empty, logged


def app_with_an_early_job(store: rota.Store) -> rota.App:
    app = rota.App(store)
    app.queue("ledger", ordered=True)
    app.task(queue="ledger", name="book")(lambda: None)
    store.queue("ledger").enqueue({}, name="book", group="acme")
    return app


def test_other_queues_are_served_until_the_conflict_is_resolved(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("rota.worker.fetcher.CONFLICT_RETRY_INTERVAL", 0.05)
    monkeypatch.setattr("rota.worker.maintenance.reporter.INTERVAL", 0.05)
    monkeypatch.setattr("rota.worker.observability.health_server.PROBE_TIMEOUT", WAIT_TIMEOUT)
    app, ledger = app_with_an_early_job(store), store.queue("ledger")
    app.task(name="mail")(lambda: None).enqueue()
    running(app, health=0)
    until(lambda: is_empty(store.queue()))

    status, _, text = get(address_of(app), "/readyz")
    assert (status, "finish with ordered=False" in text) == (503, True)
    assert get(address_of(app), "/healthz")[0] == 200
    until(lambda: any("finish with ordered=False" in worker.conflicts.get("ledger", "") for worker in store.workers()))
    assert ledger.stats().pending == 1

    assert ledger.ack_batch(ledger.claim_batch(n=1)) == 1
    until(lambda: get(address_of(app), "/readyz")[0] == 200)
    assert ledger.context.engine.options().ordered
    ledger.enqueue({}, name="book", group="acme")
    until(lambda: is_empty(ledger))
    assert len(logged(caplog, "queue_conflict")) == 1


@MEMORY
def test_burst_worker_fails_only_if_it_can_serve_no_queue(store: rota.Store) -> None:
    app = app_with_an_early_job(store)
    app.task(name="mail")(lambda: None).enqueue()

    app.run(burst=True)

    assert is_empty(store.queue())
    with pytest.raises(ValueError, match="ordered cannot become True"):
        app.run(queues=["ledger"], burst=True)


@MEMORY
def test_worker_retries_a_conflict_every_five_seconds(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """It has no other queue to serve, and keeps running all the same."""
    clock, faults, attempts = ManualClock(), Faults(store), list[int]()
    monkeypatch.setattr("rota.worker.fetcher.monotonic", clock.now)
    monkeypatch.setattr("rota.worker.poller.POLL_INTERVAL", 0)
    running(app_with_an_early_job(store), queues=["ledger"])

    for seconds in (0, 4, 1, 4):
        clock.advance(seconds)
        polls = faults.calls["poll"]
        until(lambda polls=polls: faults.calls["poll"] > polls + 1)
        attempts.append(faults.calls["configure"])
    assert attempts == [1, 1, 2, 2]
    assert len(logged(caplog, "queue_conflict")) == 1


@MEMORY
@pytest.mark.parametrize("is_job_locked", [False, True])
def test_locked_job_is_a_conflict_but_a_busy_store_is_an_outage(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture, is_job_locked: bool
) -> None:
    Faults(store).fail_times("configure", 1, rota.EngineBusy("locked", job_locked=is_job_locked))
    app = rota.App(store)
    app.queue("ledger", max_running=1)
    app.task(name="mail")(lambda: None).enqueue()
    running(app)
    until(lambda: is_empty(store.queue()))

    events = [bool(logged(caplog, event)) for event in ("queue_conflict", "store_unavailable")]
    assert events == [is_job_locked, not is_job_locked]

"""A lock delays only what it protects. Contract: K8, X2."""

from __future__ import annotations

import threading
from typing import Any

import psycopg
import pytest
from psycopg.types.json import Json

import rota
from support.faults import Faults
from support.wait import FOREVER, until
from support.workers import HandlerApp, counts, logged, record

ROW_LOCKS = pytest.mark.parametrize("engine", ["memory", "postgresql", "valkey"], indirect=True)


@ROW_LOCKS
@pytest.mark.parametrize("keep_done", [0, 60])
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_locked_job_delays_only_its_own_settlement(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture, keep_done: int
) -> None:
    worker, queue, proceed = HandlerApp(store), store.queue("q", keep_done=keep_done), threading.Event()
    worker.handles("q", visibility=600, concurrency=5)(lambda payload: proceed.wait(FOREVER))
    locked, *_ = queue.enqueue_many(range(50))
    running(worker)
    until(lambda: record(queue, locked).state == "processing")

    with store.transaction() as tx:
        queue.signal(locked, "approved", True, tx=tx)
        proceed.set()
        until(lambda: counts(worker) == {"acked": 49})

    until(lambda: counts(worker) == {"acked": 50})
    assert not logged(caplog, "store_unavailable")


@ROW_LOCKS
def test_skipped_renewal_is_repeated_promptly(store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.worker.heartbeat.PROGRESS_INTERVAL", 0.01)
    queue = store.queue("q")
    faults, worker = Faults(store), HandlerApp(store)
    is_locked, proceed = threading.Event(), threading.Event()

    @worker.handles("q", visibility=600)
    def handle(job: rota.Job) -> None:
        is_locked.wait(FOREVER)
        job.progress(0.5)
        proceed.wait(FOREVER)

    job_id = queue.enqueue("job")
    running(worker)
    until(lambda: record(queue, job_id).state == "processing")
    with store.transaction() as tx:
        queue.signal(job_id, "approved", True, tx=tx)
        is_locked.set()
        until(lambda: faults.calls["heartbeat"] >= 3)

    until(lambda: record(queue, job_id).progress)
    proceed.set()


def test_late_output_does_not_lock_the_next_attempt(postgres_url: str) -> None:
    """A background flush may still be in flight when its run has been settled. Contract: O4."""
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url) as late:
        queue = store.queue("q")
        queue.enqueue("job")
        (job,) = queue.claim_batch(n=1)
        job.retry(delay=0)
        row = {"id": job.id, "token": job.claim.token, "visibility": 1, "name": "~output", "value": "1"}
        late.execute("SELECT rota.save_output(NULL, 'q', %s, true)", [Json([row])])

        assert queue.claim_one() is not None


def test_claim_does_not_wait_for_a_stuck_claim(postgres_url: str, running: Any) -> None:
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url) as stuck:
        documents, worker = store.queue("documents", max_running=50), HandlerApp(store)
        documents.enqueue_many(range(2))
        stuck.execute("SELECT rota.claim(NULL, 'documents', 'gone', 1, 0, NULL, NULL, 'any', false, NULL)")
        assert documents.claim_one() is None

        for name in ("documents", "mail"):
            worker.handles(name)(lambda payload: None)
        store.queue("mail").enqueue_many(range(20))
        run = running(worker)
        until(lambda: store.queue("mail").stats().pending == 0)

        stuck.rollback()
        until(lambda: documents.stats().pending == 0)
        run.stop()

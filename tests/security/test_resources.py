"""Large jobs do not make the dashboard use much memory."""

from __future__ import annotations

import tracemalloc

import pytest
from starlette.testclient import TestClient

import rota
import rota.web
from rota.utils.validation import MAX_HEADER_BYTES

PAGES = ["/", "/jobs", "/jobs?search=xx", "/jobs?search=y", "/failures", "/failures/redrive?queue=default&cause=broken"]


def test_headers_have_a_size_limit() -> None:
    with rota.open("memory://") as store:
        queue = store.queue("mail")
        queue.enqueue(1, headers={"a": "x" * (MAX_HEADER_BYTES - 1)})
        with pytest.raises(ValueError, match="headers must have at most 65536 bytes"):
            queue.enqueue(2, headers={"a": "x" * (MAX_HEADER_BYTES - 1), "b": ""})
        assert queue.stats().pending == 1


@pytest.mark.long
def test_pages_hold_few_payloads_at_once(url: str) -> None:
    with rota.open(url) as store:
        queue = store.queue("default")
        for number in range(180):
            queue.enqueue({"text": "x" * 900_000}, delay=3600 if number >= 120 else None)
        for job in queue.claim_batch("worker", 60):
            job.fail("broken")
        for job in queue.claim_batch("worker", 60):
            job.retry("busy", delay=3600)
        client = TestClient(rota.web.app(store, authorize=lambda request, action: True))
        for path in PAGES:
            tracemalloc.start()
            try:
                assert client.get(path).status_code == 200
                assert tracemalloc.get_traced_memory()[1] < 50_000_000, path
            finally:
                tracemalloc.stop()


@pytest.mark.long
def test_workflow_pages_hold_few_payloads_at_once(url: str) -> None:
    with rota.open(url) as store:
        app, text = rota.App(store), "x" * 900_000
        nap = app.task(name="nap")(lambda text: rota.current_job().sleep("nap", 3600))
        parent = app.task(name="parent")(lambda: rota.current_job().gather("naps", [nap.item(text)] * 60)).enqueue()
        app.drain()
        client = TestClient(rota.web.app(store, authorize=lambda request, action: True))
        for path in ("/workflows", f"/jobs/{parent.id}"):
            tracemalloc.start()
            try:
                assert client.get(path).status_code == 200
                assert tracemalloc.get_traced_memory()[1] < 40_000_000, path
            finally:
                tracemalloc.stop()

        ids = [job.id for job in store.workflows()]
        assert ids == [job.id for job in reversed(store.queue().jobs())]


@pytest.mark.long
def test_purging_done_jobs_holds_few_payloads_at_once(url: str) -> None:
    with rota.open(url) as store:
        queue = store.queue("default", keep_done=3600)
        # The newest jobs are small, so they give no hint of the size of the others.
        queue.enqueue_many(["x" * 100_000] * 800 + ["x"] * 20)
        while jobs := queue.claim_batch("worker", 100):
            queue.ack_batch(jobs)
        tracemalloc.start()
        try:
            assert queue.purge("done") == 820
            assert tracemalloc.get_traced_memory()[1] < 60_000_000
        finally:
            tracemalloc.stop()

"""The pages for tasks, batches, schedules, workers, the audit log and search."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

import rota
from rota import JobSpec
from rota.testing import ManualClock
from support.dashboard import report

from .conftest import Client


def test_task_metrics(read: Callable[[str], str], store: rota.Store) -> None:
    report(store, "mails", 90, task="deliver", seconds=0.1)
    report(store, "mails", task="deliver", retried=10, seconds=10)
    report(store, "mails", 500, task="greet")

    assert "deliver mails 1.5 90 10 0 10% 89ms 8.7s" in read("/tasks")
    assert re.findall("deliver|greet", read("/tasks")) == ["greet", "deliver"]
    assert re.findall("deliver|greet", read("/tasks?sort=p95")) == ["deliver", "greet"]
    assert "90 done 10 retried" in read("/tasks/detail?queue=mails&name=deliver")


@pytest.mark.parametrize(("time_range", "total"), [("1h", 100), ("1d", 120), ("7d", 123)])
def test_range_selector(
    read: Callable[[str], str], store: rota.Store, clock: ManualClock, time_range: str, total: int
) -> None:
    for done, hours in ((4_000, 48), (3, 140), (20, 5), (100, 0)):
        report(store, "mails", done)
        clock.advance(hours * 3_600)

    for path in ("/", "/queues/detail", "/tasks/detail"):
        assert f" {total} done" in read(f"{path}?queue=mails&range={time_range}")
    assert f" {total} 0 0 0%" in read(f"/tasks?range={time_range}")


def test_batch_progress(client: Client, store: rota.Store) -> None:
    queue = store.queue("reports")
    batch = queue.start_batch([1, 2], JobSpec("merge"), name="monthly")
    queue.enqueue("unrelated", delay=60)
    assert len(client.job_ids(f"/jobs?queue=reports&batch={batch.id}")) == 2
    queue.claim_one().ack()
    assert "In progress 1 of 2 jobs" in client.text("/batches")
    queue.claim_one().fail()
    assert "Blocked" in client.text("/batches")
    queue.redrive(where=rota.DeadLetterFilter())
    queue.claim_one().ack()
    assert "Finished Callback enqueued 2 of 2 jobs" in client.text("/batches")
    queue.start_batch([1, 2, 3], JobSpec("merge")).cancel()
    assert "Cancelled The callback will not run 3 jobs" in client.text("/batches")


def test_schedule_shows_its_last_and_next_runs(client: Client, store: rota.Store, clock: ManualClock) -> None:
    store.schedules.put("digest", "0 7 * * *", JobSpec(1, queue="mails"), tz="Europe/Berlin")
    assert "Never in 7.8h" in client.text("/schedules")
    assert "2023-11-15 06:00:00 UTC · in 7.8h · Wed 07:00 CET" in client.text("/schedules/detail?name=digest")
    store.schedules.run_now("digest")
    store.queue("mails").claim_one().fail()
    clock.advance(180)
    assert "Dead 3m ago" in client.text("/schedules")
    store.schedules.run_now("digest")
    store.queue("mails").claim_one().ack()
    assert "Done or deleted" in client.text("/schedules")


def test_workers(client: Client, store: rota.Store, clock: ManualClock) -> None:
    assert "rota worker YOUR_MODULE" in client.text("/workers")
    report(store, "orders")
    clock.advance(31)
    report(store, "mails", busy=3, running=[(17, "mails", "digest", round((clock.now() - 120) * 1e6))])

    page = client.text("/workers")

    assert page.index("orders Lost") < page.index("mails Online")
    assert "digest #17 started 2m ago 3 / 5" in page


def test_audit_log_is_paginated_newest_first(client: Client, store: rota.Store) -> None:
    for number in range(52):
        store.log_action("admin", f"rota cancel {number}")

    assert re.findall(r"cancel (\d+)", client.text("/audit")) == [str(number) for number in range(51, 1, -1)]
    assert re.findall(r"cancel (\d+)", client.text(client.link("/audit", "Next page"))) == ["1", "0"]


def test_search(client: Client, store: rota.Store) -> None:
    job_id = store.queue("a").enqueue(1, unique_key="cover-7", group="acme")

    def redirect(text: object) -> str:
        return client.get(f"/search?q={text}", follow_redirects=False).headers["Location"]

    assert redirect(job_id) == redirect("cover-7") == f"/jobs/{job_id}?queue=a"
    assert redirect("acme") == "/jobs?queue=a&group=acme"
    assert redirect("a") == "/queues/detail?queue=a"
    store.queue("b").enqueue(1, group="acme")
    assert "Group acme a Group acme b" in client.text("/search?q=acme")
    assert "No matches" in client.text("/search?q=nothing")

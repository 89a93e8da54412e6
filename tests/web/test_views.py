"""The pages for tasks, batches, schedules, workers, the audit log and search."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

import rota
from rota import JobSpec
from rota.testing import ManualClock
from support.dashboard import report

from .conftest import Client, visible_text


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


def test_schedule_shows_its_last_and_next_runs(
    read: Callable[[str], str], store: rota.Store, clock: ManualClock
) -> None:
    store.schedules.put("digest", "0 7 * * *", JobSpec(1, queue="mails"), tz="Europe/Berlin")
    assert "Never in 7.8h" in read("/schedules")
    assert "2023-11-15 06:00:00 UTC · in 7.8h · Wed 07:00 CET" in read("/schedules/detail?name=digest")
    store.schedules.run_now("digest")
    store.queue("mails").claim_one().fail()
    clock.advance(180)
    assert "Dead 3m ago" in read("/schedules")
    store.schedules.run_now("digest")
    store.queue("mails").claim_one().ack()
    assert "Done or deleted" in read("/schedules")


def test_workers(client: Client, store: rota.Store, clock: ManualClock) -> None:
    assert "rota worker YOUR_MODULE" in client.text("/workers")
    queue = store.queue("mails")
    ended, *running, other = queue.enqueue_many([JobSpec(number, name="digest") for number in range(9)])
    stale = {"busy": 1, "running": [(ended, "mails", "digest", round(clock.now() * 1e6))]}
    report(store, "orders", **stale)
    assert queue.claim_one("mails").ack()
    queue.claim_batch("mails", 7, visibility=600)
    queue.claim_one("another", visibility=600)
    clock.advance(120)
    report(store, "mails", **stale)

    page = client.text("/workers")

    assert page.index("orders Lost") < page.index("mails Online")
    assert re.findall(r"digest #(\d+) started 2m ago", page) == list(map(str, running[:5]))
    assert "View all of its jobs 5 / 5" in page
    assert sorted(client.job_ids(client.link("/workers", "View all of its jobs"))) == running
    assert other in client.job_ids("/jobs?state=processing")


@pytest.mark.parametrize(("group", "size"), [(None, 1), (None, 2), ("order", 1), ("order", 10)])
def test_a_consumer_counts_as_a_worker_between_its_claims(
    read: Callable[[str], str], store: rota.Store, clock: ManualClock, group: str | None, size: int
) -> None:
    store.queue("orders", ordered=True).enqueue_many([JobSpec(number, group=group) for number in range(9)])
    for _ in range(4):
        clock.advance(15)
        assert all(job.ack() for job in store.queue("orders").claim_batch("consumer", size))

    assert "no worker" not in (read("/") + read("/queues/detail?queue=orders")).lower()
    assert store.queues() == ["orders"]
    clock.advance(61)
    assert "No workers are running" in read("/")


def test_a_queues_page_shows_its_limits_and_its_pause(client: Client, store: rota.Store) -> None:
    store.set_limit("api", rate="60/m")
    queue = store.queue("mails", max_running=5, rate="2/s", max_running_per_group=2, limits=["api"])
    queue.enqueue(1, group="acme")
    queue.pause()

    limits = "Limits: 5 running and 2/s · 2 running per group · shared limit api (60/m)"
    assert limits in client.text("/queues/detail?queue=mails")
    assert "acme Queue paused" in client.text("/queues/groups?queue=mails")
    assert client.get("/queues/detail?queue=mials").status_code == 404


def test_a_missing_jobs_page_says_whether_an_operator_removed_it(client: Client, store: rota.Store) -> None:
    done, cancelled, deleted = store.queue("q").enqueue_many([1, 2, 3])
    assert store.queue("q").claim_one().ack()
    client.perform("cancel", queue="q", id=cancelled)
    client.perform("purge", queue="q", id=deleted)

    for job_id, fate in {done: "was not found", cancelled: "was cancelled", deleted: "was deleted"}.items():
        for url in f"/jobs/{job_id}", f"/search?q=%23{job_id}":
            assert f"Job #{job_id} {fate}" in client.get(url).text


def test_search_for_a_bare_id_leads_to_a_removed_job(client: Client, store: rota.Store) -> None:
    queue = store.queue("q")
    cancelled, done = queue.enqueue("a"), queue.enqueue("b")
    client.perform("cancel", queue="q", id=cancelled)
    assert queue.claim_one().ack()

    assert f"Job #{cancelled} was cancelled An operator" in visible_text(client.get(f"/search?q={cancelled}").text)
    assert client.link(f"/search?q={done}", f"Job #{done}") == f"/jobs/{done}"

    other = queue.enqueue({"order": cancelled})
    assert client.job_ids(f"/search?q={cancelled}") == [other]
    assert f"Job #{cancelled} was cancelled." in client.text(f"/search?q={cancelled}")
    queue.enqueue("c", group=str(cancelled))
    assert f"Job #{cancelled} was cancelled. Match Queue Group {cancelled}" in client.text(f"/search?q={cancelled}")


def test_a_groups_pause_shows_its_end(client: Client, store: rota.Store) -> None:
    queue = store.queue("mails")
    queue.enqueue(1, group="acme", delay=7_200)
    client.perform("pause", queue="mails", group="acme", duration="1h")

    for url in "/queues/groups?queue=mails", "/jobs?queue=mails&group=acme", "/", "/queues":
        assert "until 23:14:00" in client.text(url), url
    assert "Group acme in mails is paused until 23:14:00" in client.text("/")

    client.perform("pause", queue="mails", duration="10m")
    page = client.text("/jobs?queue=mails&group=acme")
    assert "This queue is paused until 22:24:00. This group is paused until 23:14:00." in page


def test_throughput_headings_name_their_period(client: Client, store: rota.Store) -> None:
    report(store, "mails", 60, task="deliver")

    assert "Jobs/min (up to 5m)" in client.text("/queues")
    assert "Jobs/min (1h)" in client.text("/tasks")
    assert "Jobs/min (7d)" in client.text("/queues/detail?queue=mails&range=7d")


@pytest.mark.parametrize(("operator_cancels", "status"), [(False, "Done or deleted"), (True, "Cancelled")])
def test_unrelated_audit_entries_do_not_change_a_last_run(
    client: Client, store: rota.Store, clock: ManualClock, operator_cancels: bool, status: str
) -> None:
    store.schedules.put("digest", "@daily", JobSpec(1))
    job_id = store.schedules.run_now("digest")
    if operator_cancels:
        client.perform("cancel", queue="default", id=job_id)
    else:
        assert store.queue().claim_one().ack()
    clock.advance(120)
    for _ in range(450):
        store.log_action("admin", "rota pause other", queue="other")

    for url in "/schedules", "/schedules/detail?name=digest":
        assert f"{status} 2m ago" in client.text(url)
    assert store.schedules.get("digest").last_fire_time is None


def test_the_last_run_is_the_latest_of_either_kind(
    read: Callable[[str], str], store: rota.Store, clock: ManualClock
) -> None:
    app = rota.App(store)
    app.handler("default")(lambda job: None)
    store.schedules.put("digest", 3_600, JobSpec(1))
    for is_manual in False, True, False:
        if is_manual:
            store.schedules.run_now("digest")
        else:
            clock.set(store.schedules.get("digest").next_at)
        assert app.drain() == 1
        clock.advance(120)

        assert "Done or deleted 2m ago" in read("/schedules")


def test_a_last_run_is_found_in_another_queue(client: Client, store: rota.Store) -> None:
    store.schedules.put("digest", "@daily", JobSpec(1, queue="old"))
    job_id = store.schedules.run_now("digest")
    store.schedules.put("digest", "@daily", JobSpec(1, queue="new"))

    assert "Pending" in client.text("/schedules")
    assert f'href="/jobs/{job_id}?queue=old"' in client.get("/schedules").text


def test_a_schedules_interval_and_last_run_are_exact(client: Client, store: rota.Store, clock: ManualClock) -> None:
    store.schedules.put("digest", 10.5 * 3600, JobSpec(1))
    client.perform("schedule", name="digest", operation="run")
    assert store.queue().claim_one().ack()
    clock.advance(120)

    assert "Every 10h 30m Done or deleted 2m ago" in client.text("/schedules")


def test_a_cancelled_job_of_a_retried_sample_is_not_shown_as_done(client: Client, store: rota.Store) -> None:
    queue = store.queue("mails")
    done, cancelled = queue.enqueue_many(range(2))
    assert queue.claim_one().ack()
    client.perform("cancel", queue="mails", id=cancelled)
    for _ in range(100):
        store.log_action("admin", "rota pause other", queue="other")

    page = client.text(f"/failures/redrive?queue=mails&cause=x&sample={done}&sample={cancelled}")

    assert "1 done or deleted 1 cancelled" in page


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

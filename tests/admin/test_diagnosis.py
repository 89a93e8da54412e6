"""The CLI and the dashboard give the same, true reason why a job is not running."""

from __future__ import annotations

from collections.abc import Callable

import pytest

import rota
from rota.testing import ManualClock
from support.dashboard import report
from web.conftest import visible_text

from .conftest import Operator, Request, mounted

Read = Callable[[str], str]
UNDEFINED = "queue 'mail' shares the limit 'smtp', which does not exist"


@pytest.fixture
def read(store: rota.Store, cli_operator: Operator) -> Read:
    """Return the text of a page of the dashboard, or the output of a command."""
    client = mounted(store, lambda request, action: True)
    return lambda target: " ".join(
        visible_text(client.get(f"/ops{target}").text).split()
        if target.startswith("/")
        else cli_operator(Request(target, "", {})).message.split()
    )


def test_workers_that_cannot_serve_a_queue_are_the_reason(store: rota.Store, clock: ManualClock, read: Read) -> None:
    """Contract: Q14."""
    queue = store.queue("mail")
    job_id = queue.enqueue(1)
    report(store, "mail", conflicts={"mail": UNDEFINED})

    for text in read(f"explain {job_id}"), read(f"/jobs/{job_id}"):
        assert f"the workers cannot serve its queue: {UNDEFINED}" in text
        assert "start a worker" not in text
        assert "waiting for a worker" not in text
    assert UNDEFINED in read("/queues/detail?queue=mail")
    assert queue.explain(job_id).kind == "unserved"

    report(store, "other", queues=["mail"])
    assert queue.explain(job_id).claimable
    clock.advance(31)
    assert queue.explain(job_id).claimable


@pytest.mark.parametrize(
    ("pause", "sleep", "expected"), [(600, 3 * 86_400, "The wait ends in 3d"), (7_200, 600, "It can run in 2h")]
)
def test_a_paused_sleeper_runs_at_the_later_time(
    store: rota.Store, read: Read, pause: int, sleep: int, expected: str
) -> None:
    app = rota.App(store)
    job_id = app.task(name="nap")(lambda: rota.current_job().sleep("nap", sleep)).enqueue().id
    app.drain()
    store.queue().pause(until=store.now() + pause)

    assert expected in read(f"/jobs/{job_id}")
    assert expected[-5:] in read(f"explain {job_id}")


def test_a_lost_worker_lists_its_jobs_until_others_claim_them(
    store: rota.Store, clock: ManualClock, read: Read
) -> None:
    queue = store.queue("mail")
    ids = queue.enqueue_many([rota.JobSpec(number, name="digest") for number in range(3)])
    queue.claim_batch("mail", 3, visibility=30)
    report(store, "mail")
    clock.advance(31)

    page = read("/workers")
    assert all(f"digest #{job_id} " in page for job_id in ids)
    assert "View all of its jobs" in page
    assert "(31s)" in read("workers")

    assert len(queue.claim_batch("heir", 3)) == 3
    assert "digest #" not in read("/workers")


def test_a_missing_job_is_given_no_outcome(store: rota.Store, read: Read) -> None:
    """Contract: W4."""
    queue = store.queue("mail")
    queue.cancel(cancelled := queue.enqueue(1))

    for id in cancelled, 999_999:
        for text in queue.explain(id).reason, read(f"explain {id}"), read(f"show {id}"), read(f"/jobs/{id}"):
            assert "may have succeeded, been cancelled or deleted, or never existed" in text


def test_the_end_of_a_pause_is_no_start_in_an_unserved_queue(store: rota.Store, read: Read) -> None:
    """Contract: Q14."""
    queue = store.queue("mail")
    job_id = queue.enqueue(1)
    report(store, "mail", conflicts={"mail": UNDEFINED})
    queue.pause(until=store.now() + 600)

    for text in read(f"explain {job_id}"), read(f"/jobs/{job_id}"):
        assert f"the queue is paused, and after that the workers cannot serve its queue: {UNDEFINED}" in text
        assert "in 10m" not in text


@pytest.mark.parametrize("is_served", [True, False])
def test_the_list_of_queues_marks_an_unserved_one(store: rota.Store, read: Read, is_served: bool) -> None:
    store.queue("mail").enqueue(1)
    report(store, "mail", conflicts={"mail": UNDEFINED})
    if is_served:
        report(store, "other", queues=["mail"])

    assert ("mail Not served" in read("/queues")) != is_served


@pytest.mark.parametrize(("expires", "expected"), [(600, "It expires in 10m, before"), (601, "It can run in 10m")])
def test_a_job_that_expires_during_a_pause_cannot_run(
    store: rota.Store, read: Read, expires: int, expected: str
) -> None:
    job_id = store.queue().enqueue(1, expires=expires)
    store.queue().pause(until=store.now() + 600)

    assert expected in read(f"/jobs/{job_id}")


def test_the_end_of_a_queues_pause_is_not_a_groups_next_job(store: rota.Store, read: Read) -> None:
    store.queue("mail").enqueue(1, group="acme", delay=7_200)
    store.queue("mail").pause(until=store.now() + 600)

    assert read("groups mail").endswith("the queue is paused (resumes in 10m)")


def test_a_compensated_workflow_is_said_to_fail_again(store: rota.Store, clock: ManualClock, read: Read) -> None:
    app = rota.App(store)

    @app.task(max_attempts=1)
    def trip() -> None:
        job = rota.current_job()
        job.step("book", int)
        clock.advance(1)
        try:
            job.step("pay", int, "declined")
        except rota.StepFailed:
            job.step("undo", clock.advance, 1)
            raise

    job_id = trip.enqueue().id
    app.drain(raises=False)

    for text in read(f"explain {job_id}"), read(f"/jobs/{job_id}"):
        assert "would fail again at step 'pay'" in text
        assert "step 'undo' may have undone step 'book'" in text

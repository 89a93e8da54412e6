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

"""Explanations of why a job is not running. Contract: Q14."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from rota.testing import ManualClock


def why(explanation: Any) -> tuple[str, float | None, float | None]:
    assert not explanation.claimable
    return explanation.reason, explanation.since, explanation.until


def test_ready_job_is_claimable(queue: Any) -> None:
    explanation = queue.explain(queue.enqueue("x"))

    assert explanation.claimable
    assert (explanation.reason, explanation.since) == ("no worker has claimed it yet", 1000.0)


def test_job_with_an_expired_lease_is_claimable(queue: Any, clock: ManualClock) -> None:
    job = queue.enqueue("job")
    queue.claim_one("worker-1", visibility=10)
    clock.advance(11)

    explanation = queue.explain(job)

    assert explanation.claimable
    assert explanation.reason == "the lease held by worker-1 expired, and no worker has claimed the job since"
    assert (explanation.since, "transaction" in explanation.advice) == (1010.0, True)


def test_delayed_and_retrying_jobs_show_their_due_time(queue: Any) -> None:
    delayed = queue.enqueue("x", delay=60)
    failed = queue.enqueue("x")
    queue.claim_one().retry(delay=30)

    assert why(queue.explain(delayed)) == ("it is delayed", 1000.0, 1060.0)
    assert queue.explain(delayed).advice == f"start it now with run_now({delayed})"
    assert why(queue.explain(failed)) == ("it is waiting for its next attempt", 1000.0, 1030.0)


def test_job_whose_arguments_do_not_fit_is_not_mistaken_for_a_new_task() -> None:
    app = rota.App()
    app.task(name="greet")(lambda name: None)
    with app.testing():
        queue = app.store.queue("default")
        job = queue.enqueue({"nom": "Ada"}, name="greet")
        app.drain(raises=False)

        explanation = queue.explain(job)

    assert explanation.reason == "its arguments did not fit the task when a worker last tried it"
    assert "change the arguments" in explanation.advice


def test_running_job_names_its_worker(queue: Any, clock: ManualClock) -> None:
    id = queue.enqueue("x", max_attempts=1)
    queue.claim_one("worker-1", visibility=20)

    assert why(queue.explain(id)) == ("worker-1 is working on it", 1000.0, 1020.0)
    clock.advance(21)
    assert why(queue.explain(id)) == ("its lease expired during attempt 1 of 1", 1020.0, None)


def test_finished_jobs_show_their_state(queue: Any, clock: ManualClock) -> None:
    done = queue.enqueue("done", keep_done=60, priority=9)
    queue.claim_one().ack()
    dead = queue.enqueue("dead", priority=9)
    queue.claim_one().fail()
    expired = queue.enqueue("expired", expires=5)
    clock.advance(5)

    assert why(queue.explain(done)) == ("it is done", 1000.0, None)
    assert why(queue.explain(dead)) == ("it is a dead letter: failed", 1000.0, None)
    assert queue.explain(dead).advice == f"run it again with redrive([{dead}])"
    assert why(queue.explain(expired)) == ("it has expired", 1005.0, None)
    assert "no such job" in queue.explain(12345).reason


def test_pause_shows_its_reason_and_end(queue: Any) -> None:
    id = queue.enqueue("x", group="ada")

    queue.pause("ada", reason="their API is down", until=1600)
    assert why(queue.explain(id)) == ("its group is paused: their API is down", 1000.0, 1600.0)
    explanation = queue.explain(id)
    assert (explanation.kind, explanation.advice) == ("group_paused", "resume it with resume('ada')")
    assert [(remedy.method, remedy.name) for remedy in explanation.remedies] == [("resume", "ada")]

    queue.pause()
    assert why(queue.explain(group="ada")) == ("the queue is paused", 1000.0, None)


def test_full_group_lists_its_running_jobs(store: Any) -> None:
    queue = store.queue("mail", max_running_per_group=2)
    first, second, third = (queue.enqueue("x", group="ada") for _ in range(3))
    queue.claim_batch("worker", 2)

    explanation = queue.explain(third)

    assert why(explanation) == ("its group is at capacity (2 of 2 running)", 1000.0, None)
    assert explanation.jobs == (first, second)


def test_blocked_job_names_its_predecessor(store: Any) -> None:
    queue = store.queue("mail", ordered=True)
    first = queue.enqueue("x", group="ada", delay=60)
    second = queue.enqueue("x", group="ada")

    explanation = queue.explain(second)

    assert why(explanation) == (f"job {first} of its group comes first", None, 1060.0)
    assert explanation.jobs == (first,)


def test_a_delay_that_outlasts_a_pause_decides_the_time(queue: Any) -> None:
    late, soon = (queue.enqueue("x", delay=delay, group="acme") for delay in (7_200, 60))
    queue.pause(until=1_600)

    assert why(queue.explain(late)) == ("the queue is paused, and after that it is delayed", 1000.0, 8200.0)
    assert [remedy.method for remedy in queue.explain(late).remedies] == ["resume", "run_now"]
    assert why(queue.explain(soon)) == ("the queue is paused", 1000.0, 1600.0)


def test_the_longest_pause_decides_the_time(queue: Any) -> None:
    brief, endless = (queue.enqueue("x", group=group) for group in ("brief", "endless"))
    queue.pause(until=1_600)
    queue.pause("brief", until=2_000)
    queue.pause("endless")

    for job, until in (brief, 2000.0), (endless, None):
        assert why(queue.explain(job)) == ("the queue is paused, and after that its group is paused", 1000.0, until)


@pytest.mark.parametrize("has_job", [True, False])
def test_the_longest_pause_decides_the_time_of_a_group(queue: Any, has_job: bool) -> None:
    """Contract: Q14."""
    if has_job:
        queue.enqueue("x", group="acme", delay=7_200)
    queue.pause(until=1_600)
    assert why(queue.explain(group="acme")) == ("the queue is paused", 1000.0, 1600.0)

    queue.pause("acme")
    assert why(queue.explain(group="acme")) == ("the queue is paused, and after that its group is paused", 1000.0, None)

"""What a caught failure means for retries, redrives and cancellation. Contract: F5, F12, F16."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

import pytest

import rota
from rota import current_job
from support.workflows import STEP_KINDS, refuse


@pytest.mark.parametrize("kind", STEP_KINDS)
def test_a_refused_step_runs_again_only_after_a_redrive(app: rota.App, jobs: Any, kind: str) -> None:
    calls = []

    def charge() -> None:
        calls.append(current_job().attempts)
        refuse()

    @app.task(backoff=0, max_attempts=3)
    def checkout() -> None:
        try:
            STEP_KINDS[kind]("charge", charge)
        except rota.StepFailed as error:
            raise ValueError("could not charge") from error

    result = checkout.enqueue()
    app.drain(raises=False)
    assert (calls, result.record().state, result.record().attempts) == ([1], "dead", 3)

    jobs.store.queue("default").redrive([result.id])
    app.drain(raises=False)
    assert (calls, result.record().state) == ([1, 1], "dead")


@pytest.mark.parametrize("failure", ["step", "child"])
def test_a_half_compensated_saga_is_kept_and_can_be_finished(app: rota.App, jobs: Any, failure: str) -> None:
    bookings: list[str] = []
    child, is_fixed = app.task(refuse), False

    @app.task
    def saga() -> None:
        job = current_job()
        job.step("room", bookings.append, "room")
        try:
            job.step("ship", refuse) if failure == "step" else job.gather("ship", [child.item()])
        except rota.StepFailed, rota.ChildFailed:
            with job.shield() if is_fixed else nullcontext():
                job.sleep("shielded grace period" if is_fixed else "grace period", 60)
                job.step("undo room", bookings.remove, "room")
            raise

    result = saga.enqueue()
    app.drain(raises=False)
    result.cancel()
    app.drain(raises=False)
    assert (bookings, result.record().state) == (["room"], "dead")
    assert "put it in job.shield()" in result.record().last_error

    is_fixed = True
    jobs.store.queue("default").redrive([result.id])
    app.drain(raises=False)
    jobs.clock.advance(60)
    app.drain(raises=False)
    assert bookings == []

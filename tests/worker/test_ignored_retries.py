"""The warning for a `Retry` or `Snooze` that its task swallows. The differential test covers the other executors."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

import rota
from support.wait import FOREVER
from support.workers import MEMORY, as_style, logged

pytestmark = MEMORY


@pytest.fixture
def app(store: rota.Store) -> rota.App:
    return rota.App(store, task_defaults={"keep_done": FOREVER, "backoff": 0})


@pytest.mark.parametrize("level", [logging.INFO, logging.WARNING], ids=logging.getLevelName)
@pytest.mark.parametrize("outcome", [rota.Retry, rota.Snooze])
def test_a_swallowed_request_is_logged_and_changes_nothing(
    app: rota.App, caplog: pytest.LogCaptureFixture, style: str, outcome: Any, level: int
) -> None:
    def charge(order: int) -> int | None:
        with suppress(Exception):
            if order < 2:
                raise outcome(delay=0)
        return order or None

    caplog.set_level(level, "rota")
    task = app.task(name="charge")(as_style(style, charge))
    results = [task.enqueue(order) for order in range(4)]
    app.run(burst=True, signals=False)

    assert [(result.get(wait=0), result.record().attempts) for result in results] == [(None, 1), (1, 1), (2, 1), (3, 1)]
    warnings = sorted((record.job_id, record.levelname) for record in logged(caplog, "retry_ignored"))
    assert warnings == [(result.id, "WARNING") for result in results[:2]]


def test_a_workflow_may_go_on_after_a_steps_last_retry(app: rota.App, caplog: pytest.LogCaptureFixture) -> None:
    def charge() -> None:
        raise rota.Retry(delay=0)

    @app.task
    def checkout() -> str:
        with suppress(rota.StepFailed):
            rota.current_job().step("charge", charge)
        return "sent an invoice"

    result = checkout.enqueue()
    app.drain(raises=False)

    assert (result.get(wait=0), logged(caplog, "retry_ignored")) == ("sent an invoice", [])


def with_advice(work: Callable[[], None]) -> Callable[[], None]:
    def charge() -> None:
        try:
            work()
        except (rota.Retry, rota.Snooze, rota.Fail):
            raise
        except Exception:
            logging.getLogger("shop").exception("could not charge")

    return charge


def with_advice_for_a_task_group(work: Callable[[], None]) -> Callable[[], Any]:
    async def charge() -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.to_thread(work))
        except* (rota.Retry, rota.Snooze, rota.Fail):
            raise
        except* Exception:
            logging.getLogger("shop").exception("could not charge")

    return charge


@pytest.mark.parametrize("follow_advice", [with_advice, with_advice_for_a_task_group])
@pytest.mark.parametrize(
    ("error", "end"),
    [
        (rota.Retry, ("done", 2, 0)),
        (lambda: rota.Snooze(0), ("done", 1, 1)),
        (rota.Fail, ("dead", 1, 0)),
        (ConnectionError, ("done", 1, 0)),
    ],
    ids=["Retry", "Snooze", "Fail", "other"],
)
def test_the_guides_advice_lets_requests_through(
    app: rota.App, caplog: pytest.LogCaptureFixture, follow_advice: Any, error: Any, end: tuple[str, int, int]
) -> None:
    errors = [error]

    def work() -> None:
        if errors:
            raise errors.pop()()

    result = app.task(follow_advice(work)).enqueue()
    app.drain(raises=False)

    job = result.record()
    assert ((job.state, job.attempts, job.releases), logged(caplog, "retry_ignored")) == (end, [])

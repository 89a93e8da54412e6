"""A task's `backoff` as a function. Contract: Q8."""

from __future__ import annotations

import math
import time
from datetime import timedelta
from typing import Any

import pytest

import rota
from support.wait import until
from support.workers import WorkerThread, logged

DAY = 86_400


def delays(policy: Any, error: BaseException, *, in_step: bool = False) -> list[float]:
    """Return the delays between the three attempts of a task that always raises."""
    app = rota.App()

    def fail() -> None:
        raise error

    @app.task(backoff=policy)
    def charge() -> None:
        rota.current_job().step("charge", fail) if in_step else fail()

    found = []
    with app.testing() as jobs:
        result = charge.enqueue()
        for _ in range(2):
            app.drain(raises=False)
            found.append(result.record().run_at - jobs.clock.now())
            jobs.clock.advance(found[-1] + 0.001)
    return found


@pytest.mark.parametrize("in_step", [False, True])
def test_delay_has_no_cap_and_no_jitter(in_step: bool) -> None:
    def policy(attempt: int, error: BaseException) -> timedelta:
        return timedelta(days=attempt * error.args[0])

    assert delays(policy, ConnectionError(2), in_step=in_step) == pytest.approx([2 * DAY, 4 * DAY])


def test_policy_is_not_asked_after_the_last_attempt() -> None:
    app, asked = rota.App(), []
    task = app.task(name="charge", backoff=lambda attempt, error: asked.append(attempt) or 0)(lambda: 1 / 0)
    with app.testing():
        task.enqueue()
        app.drain(raises=False)

    assert asked == [1, 2]


def test_explicit_delay_takes_precedence() -> None:
    assert delays(lambda attempt, error: DAY, rota.Retry(delay=7)) == pytest.approx([7, 7])


@pytest.mark.parametrize("outcome", [None, -1, math.nan, math.inf, "soon", SystemExit()], ids=repr)
def test_default_applies_without_a_valid_delay(outcome: Any, caplog: pytest.LogCaptureFixture) -> None:
    def policy(attempt: int, error: BaseException) -> Any:
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    first, second = delays(policy, ConnectionError())

    assert 2.5 <= first <= 5 <= second <= 10
    assert len(logged(caplog, "backoff_failed")) == (0 if outcome is None else 2)


def test_policy_sees_a_timeout() -> None:
    app = rota.App("memory://")

    @app.task(timeout=0.01, backoff=lambda attempt, error: DAY if isinstance(error, TimeoutError) else 0)
    def hang() -> None:
        until(lambda: rota.current_job().is_lost)

    result = hang.enqueue()
    worker = WorkerThread(app)
    until(lambda: result.record().failures)
    worker.stop()

    assert result.record().run_at > time.time() + DAY / 2
    app.close()


async def async_policy(attempt: int, error: BaseException) -> float:
    return 1


@pytest.mark.parametrize(
    ("backoff", "message"),
    [
        (timedelta(days=1), "capped at an hour.*lambda attempt, error"),
        (lambda attempt: 1, r"\(attempt, error\)"),
        (async_policy, "plain function"),
    ],
)
def test_invalid_backoff_is_refused_at_definition(backoff: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        rota.App().task(backoff=backoff)

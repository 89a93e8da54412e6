"""A cleanup reads the signal that its workflow has waited for. Contract: F7, F9, F16."""

from typing import Any

import pytest

import rota
from rota.tasks.workflows import calls

paid = rota.Signal("paid", str)


@pytest.mark.parametrize(
    "events",
    [
        "run pay",
        "run cancel",
        "run pay cancel",
        "run cancel pay",
        "run wait run pay",
        "run wait run cancel",
        "run wait run pay cancel",
        "run wait run cancel pay",
        "run wait run cancel run pay",
        "run wait run wait pay",
        "run wait run wait run pay",
    ],
)
def test_cleanup_refunds_exactly_the_accepted_payment(app: rota.App, jobs: Any, events: str) -> None:
    refunds, accepted, is_broken = [], [None], True

    def refund(payment: str | None) -> None:
        if is_broken:
            raise ConnectionError
        refunds.append(payment)

    @app.task(max_attempts=2, backoff=0)
    def order() -> None:
        job = rota.current_job()
        try:
            job.sleep("hold", 100, until=paid)
            job.receive(paid, timeout=100)
            raise rota.Fail("cannot ship")
        except rota.Cancelled, rota.Fail:
            with job.shield():
                job.step("refund", refund, job.receive(paid, timeout=0))
            raise

    result = order.enqueue()
    for event in [*events.split(), "run"]:
        if event == "run":
            app.drain(raises=False)
        elif event == "wait":
            jobs.clock.advance(100)
        elif event == "cancel":
            result.cancel()
        elif result.send(paid, "payment"):
            accepted = ["payment"]
    is_broken = False
    jobs.store.queue("default").redrive([result.id])
    app.drain(raises=False)

    assert refunds == accepted


def test_receive_repeats_only_once(app: rota.App, jobs: Any) -> None:
    seen = []

    @app.task
    def order() -> None:
        with rota.current_job().shield():
            for _ in range(3):
                seen.append(rota.current_job().receive(paid, timeout=0))

    result = order.enqueue()
    result.send(paid, "payment")
    app.drain(raises=False)

    assert seen == ["payment", "payment"]
    assert "used twice" in result.record().last_error


def test_a_repeated_receive_does_not_count_towards_the_limit_of_names(
    app: rota.App, jobs: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "MAX_NAMES", 1)

    @app.task
    def order() -> list[str | None]:
        with rota.current_job().shield():
            return [rota.current_job().receive(paid, timeout=0) for _ in range(2)]

    result = order.enqueue()
    app.drain()

    assert result.get(0) == [None, None]

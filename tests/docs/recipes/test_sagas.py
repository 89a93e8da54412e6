"""The recipes in the guide to sagas, and the sagas among the workflow patterns."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import rota
from rota.worker import policy
from support.wait import WAIT_TIMEOUT, until

from .helpers import HOUR, Load, run_to_the_end


def load_saga(load: Load, marker: str) -> Any:
    confirmed = rota.Signal("confirmed", bool)
    demonstration = r"^(?:with app\.testing|result =|book_trip\.enqueue)"
    page = "guides/sagas.md" if "book_stay" in marker else "../examples/workflow_patterns/README.md"
    return load(page, marker, until=demonstration, app=rota.App(), confirmed=confirmed)


@pytest.mark.parametrize("answer", [True, False, None])
@pytest.mark.parametrize(("task", "undone"), [("offer", "withdrawing the offer"), ("book_stay", "undoing room")])
def test_a_saga_compensates_once_unless_it_is_confirmed(
    load: Load, task: str, undone: str, answer: bool | None, capsys: pytest.CaptureFixture[str]
) -> None:
    saga = load_saga(load, f"def {task}(")
    with saga.app.testing() as jobs:
        result = getattr(saga, task).enqueue()
        saga.app.drain()
        if answer is not None:
            result.send(saga.confirmed, answer)
        run_to_the_end(saga.app, jobs)

        assert {job.name for job in jobs.records("dead")} <= (set() if answer else {task})
    assert capsys.readouterr().out.count(undone) == (0 if answer else 1)


def test_the_deadline_reaches_a_saga_in_another_queue(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    saga = load_saga(load, "def offer(")
    saga.app.queue("urgent")
    with saga.app.testing() as jobs:
        saga.offer.using(queue="urgent").enqueue()
        saga.app.drain()
        jobs.clock.advance(900)
        saga.app.drain()

    assert capsys.readouterr().out == "withdrawing the offer\n"


def test_an_offer_that_is_confirmed_in_time_survives_a_backlog(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    saga = load_saga(load, "def offer(")
    with saga.app.testing() as jobs:
        result = saga.offer.enqueue()
        saga.app.drain()
        result.send(saga.confirmed, True)
        jobs.clock.advance(900)
        saga.cancel_offer(result.id)
        run_to_the_end(saga.app, jobs)

    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_flight_is_refunded_if_the_hotel_fails_or_the_trip_is_cancelled(
    load: Load, is_cancelled: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    saga = load_saga(load, "def book_trip(")

    @saga.app.around
    def hotel_is_down() -> Iterator[None]:
        if "hotel" in str(rota.current_job().payload):
            raise ConnectionError("the response was lost")
        yield

    with saga.app.testing() as jobs:
        result = saga.book_trip.enqueue(1)
        saga.app.drain(raises=False)
        if is_cancelled:
            result.cancel()
        run_to_the_end(saga.app, jobs)

    assert capsys.readouterr().out == "refunding flight-1\nrefunding hotel-1\n"


@pytest.mark.parametrize("queue", ["default", "urgent"])
def test_a_saga_compensates_after_a_crash_in_its_last_attempt(
    load: Load, queue: str, capsys: pytest.CaptureFixture[str]
) -> None:
    saga = load("guides/sagas.md", "# stays.py")
    load("guides/sagas.md", "@book_stay.on_dead")
    saga.app.queue(queue)
    with saga.app.testing() as jobs:
        saga.book_stay.using(queue=queue).enqueue()
        saga.app.drain()
        jobs.clock.advance(HOUR)
        while saga.app.store.queue(queue).claim_one("crashes").attempts < 3:
            jobs.clock.advance(HOUR)
        jobs.clock.advance(HOUR)
        saga.app.drain(raises=False)

    assert capsys.readouterr().out.endswith("undoing dinner\nundoing room\n")


@pytest.mark.long
def test_a_saga_is_not_undone_while_its_timed_out_step_is_running(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policy, "MAX_OVERRUN", 0)  # Otherwise, the worker waits a minute for the thread.
    events, has_died, may_book = [], threading.Event(), threading.Event()

    def call_hotel(action: str, name: str) -> None:
        if action == "booking":
            may_book.wait(WAIT_TIMEOUT)
        events.append(f"{action} {name}")

    app = rota.App("memory://", task_defaults={"timeout": 1, "max_attempts": 1})
    with monkeypatch.context() as patch:
        patch.setattr(rota, "App", lambda: app)
        load("guides/sagas.md", "# stays.py", print=call_hotel)
    saga = load("guides/sagas.md", "@book_stay.on_dead")
    saga.book_stay.on_dead(lambda job, error: has_died.set())  # Runs after the guide's hook.
    result = saga.book_stay.enqueue()

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(app.run)
        try:
            assert has_died.wait(WAIT_TIMEOUT)
            until(lambda: events or result.record().state == "dead")
            may_book.set()
            until(lambda: "booking room" in events)
            result.cancel()
            until(lambda: result.record() is None)
        finally:
            may_book.set()
            app.stop()
        worker.result()
    app.close()

    assert events == ["booking room", "undoing room"]

"""The workflow example."""

import importlib.util
import re
from collections.abc import Callable
from typing import Any

import pytest

from .programs import EXAMPLES, Example, until


@pytest.mark.long
def test_a_second_worker_resumes_the_workflow(example: Callable[[str], Example]) -> None:
    videos = example("workflow")
    assert "ROTA_URL" not in videos.run("python videos.py")
    first = videos.start("rota worker videos")
    until(lambda: "waits_for=signal:approved" in first.output)
    first.process.kill()

    assert "waiting for the signal 'approved'" in videos.run("rota show 1 --app videos")
    assert "ROTA_URL" not in videos.run("rota signal 1 approved true --app videos")
    second = videos.start("rota worker videos")

    until(lambda: "published intro-480p.mp4, intro-720p.mp4, intro-1080p.mp4" in second.output)
    assert "probing" not in second.output


@pytest.mark.long
def test_the_saga_undoes_its_bookings_after_a_failure_or_cancellation(example: Callable[[str], Example]) -> None:
    trips = example("workflow")
    assert "ROTA_URL" not in trips.run("python trips.py")
    worker = trips.start("rota worker trips")

    until(lambda: worker.output.count("job_succeeded") == 2)

    assert worker.output.count("job_failed") == 2
    until(lambda: "job_suspended" in worker.output)
    assert "ROTA_URL" not in trips.run("rota cancel 3 --app trips")
    until(lambda: "job_cancelled" in worker.output)

    assert re.findall(r"released (\S+)", worker.output) == ["hotel-2", "flight-2", "hotel-3", "flight-3"]
    assert re.findall(r"(charged|refunded) trips-(\d)", worker.output) == [("charged", "1"), ("refunded", "2")]


def load_trips() -> Any:
    spec = importlib.util.spec_from_file_location("trips", EXAMPLES / "workflow/trips.py")
    trips = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(trips)
    return trips


@pytest.mark.parametrize("ending", ["retry", "failure", "cancellation"])
def test_a_charge_whose_response_is_lost_is_kept_only_for_a_booked_trip(ending: str) -> None:
    trips, calls, charges = load_trips(), [], set()

    def charge(card: str, idempotency_key: str | None = None) -> None:
        calls.append(card)
        charges.add(idempotency_key or len(calls))
        if len(calls) == 1 or ending == "failure":
            raise ConnectionError("the response was lost")

    trips.charge, trips.refund = charge, lambda key: charges.discard(key)
    with trips.app.testing() as jobs:
        result = trips.book_trip.enqueue(1, "valid")
        trips.app.drain(raises=False)
        assert len(charges) == 1
        if ending == "cancellation":
            result.cancel()
        while jobs.enqueued():
            jobs.clock.advance(10)
            trips.app.drain(raises=False)

    assert len(charges) == (1 if ending == "retry" else 0)


def test_a_trip_is_undone_after_a_crash_in_the_last_attempt_of_its_charge() -> None:
    trips, undone = load_trips(), []
    trips.release = trips.refund = lambda key: undone.append(key)
    with trips.app.testing() as jobs:
        result = trips.book_trip.enqueue(1, "unlucky")
        for _ in range(2):
            trips.app.drain(raises=False)
            jobs.clock.advance(10)
        assert trips.app.store.queue().claim_one("crashes").attempts == 3
        jobs.clock.advance(3600)
        trips.app.drain(raises=False)

    assert undone == ["hotel-1", "flight-1", f"trips-{result.id}-charge-1"]

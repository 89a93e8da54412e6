"""Outcomes that the store has no room for. Contract: K7."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from rota.worker import completer
from support.faults import Faults
from support.wait import until
from support.workers import MEMORY, counts, is_empty, logged

pytestmark = MEMORY


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a lease's duration pass between any two of the completer's tries."""
    hours = iter(range(0, 10**12, 3_600))
    monkeypatch.setattr(completer, "monotonic", lambda: next(hours) + 0.0)


def wait_for_tries(faults: Faults) -> None:
    tries = faults.calls["settle"]
    until(lambda: faults.calls["settle"] > tries + 200)


@pytest.mark.usefixtures("keep_waiting_jobs")
def test_worker_keeps_its_outcomes_and_stops_claiming(store: rota.Store, running: Any) -> None:
    faults, app, ran = Faults(store), rota.App(store), list[int]()
    faults.fails["settle"] = lambda args: rota.EngineFull("full")
    charge = app.task(lambda number: ran.append(number), name="charge")
    app.enqueue_many(charge.item(number) for number in range(3))
    running(app, concurrency=2)
    until(lambda: len(ran) == 3)
    wait_for_tries(faults)

    charge.enqueue(3)
    wait_for_tries(faults)
    assert (sorted(ran), app.health().unrecorded) == ([0, 1, 2], 3)
    assert app.health().store_failing_since is not None

    faults.fails.clear()
    until(lambda: is_empty(store.queue()) and app.health().store_failing_since is None)
    assert sorted(ran) == [0, 1, 2, 3]


@pytest.mark.parametrize("remedy", ["space", "cancel"])
def test_result_that_never_fits_holds_up_no_other_job(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture, remedy: str
) -> None:
    faults, app = Faults(store), rota.App(store)

    def refuse_large_writes(args: Any) -> rota.EngineFull | None:
        written = [each.result for each in args[0] if store.queue().get_job(each.claim.id)]
        return rota.EngineFull() if any(len(result) > 99 for result in written) else None

    faults.fails["settle"] = refuse_large_writes
    render = app.task(lambda size: "x" * size, name="render", keep_done=60)
    large = render.enqueue(1_000)
    running(app, concurrency=1)
    until(lambda: logged(caplog, "store_full"))
    app.enqueue_many([render.item(1)] * 100)
    until(lambda: counts(app).get("acked") == 100)
    assert logged(caplog, "store_full")[0].job_ids == [large.id]
    assert (large.record().state, large.record().attempts) == ("processing", 1)

    if remedy == "space":
        faults.fails.clear()
        until(lambda: large.record().state == "done")
    else:
        large.cancel()
    until(lambda: not app.health().unrecorded and app.health().store_failing_since is None)

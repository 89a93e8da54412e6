"""The store fails one of the calls that Rota makes for a workflow. Contract: F1, F5, F16, K7."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

import rota
from rota import current_job
from rota.tasks.workflows._sync import storage
from support.drain import drain
from support.faults import Faults
from support.workers import MEMORY

pytestmark = MEMORY


@pytest.fixture
def faults(jobs: Any) -> Faults:
    return Faults(jobs.store)


@pytest.mark.parametrize("error", [rota.EngineBusy, rota.EngineUnavailable, rota.OutcomeUnknown])
def test_a_short_outage_does_not_end_the_run(
    app: rota.App, faults: Faults, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    monkeypatch.setattr(storage, "RETRY_INTERVAL", 0)
    monkeypatch.setattr("rota.tasks.workflows.cancellation.MAX_ANSWER_AGE", -1)

    @app.task
    def flow() -> int:
        current_job().sleep("none", 0)
        return current_job().step("count", int, "7")

    result = flow.enqueue()
    result.send(rota.Signal("too large for a claim", str), "x" * 20_000)
    operations = "checkpoints", "signal", "checkpoint_values", "save_checkpoints"
    for operation in operations:
        faults.fail_times(operation, 2, error("down"))
    faults.calls.clear()

    assert (app.drain(), result.get(0)) == (1, 7)
    assert min(faults.calls[operation] for operation in operations) > 2


def test_a_long_outage_defers_the_job_without_flooding_the_store(
    app: rota.App, faults: Faults, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "RETRY_SECONDS", storage.RETRY_INTERVAL / 2)
    faults.fail_saves(3, rota.EngineUnavailable("down"))
    result = app.task(name="flow", keep_done=60)(lambda: current_job().step("count", int)).enqueue()
    app.drain()

    assert (result.record().state, result.record().attempts) == ("pending", 0)


@pytest.mark.parametrize(
    ("place", "error", "outcome"),
    [
        ("begin", rota.EngineUnavailable, "booked"),
        ("commit", rota.EngineUnavailable, "booked"),
        ("function", rota.EngineUnavailable, "compensated"),
        ("commit", ValueError, "compensated"),  # Such as a deferred constraint.
    ],
)
def test_only_its_own_error_fails_an_atomic_step(
    app: rota.App, jobs: Any, place: str, error: type[Exception], outcome: str
) -> None:
    errors = {place: error("refused")}

    def pass_through(place: str) -> None:
        if place in errors:
            raise errors.pop(place)

    @contextmanager
    def begin() -> Iterator[rota.Transaction]:
        pass_through("begin")
        with jobs.store.transaction() as tx:
            yield tx
            pass_through("commit")

    @app.task(max_attempts=1)
    def flow() -> str:
        try:
            current_job().step("book", rota.atomic(begin)(lambda tx: pass_through("function")))
        except rota.StepFailed:
            return "compensated"
        return "booked"

    result = flow.enqueue()
    drain(app, jobs.clock)

    assert result.get(0) == outcome


def test_no_parallel_step_starts_once_a_value_could_not_be_stored(app: rota.App, faults: Faults) -> None:
    calls = []

    def call(name: str) -> None:
        calls.append(name)
        if name == "flaky":
            raise ConnectionError

    @app.task
    def flow() -> None:
        current_job().parallel({name: partial(call, name) for name in ("flaky", "unstored", "next")}, limit=1)

    result = flow.enqueue()
    faults.fail_saves(1, rota.EngineFull("full"))
    app.drain(raises=False)

    assert (calls, result.record().attempts) == (["flaky", "unstored"], 0)


def test_a_redelivered_child_keeps_its_last_attempt(app: rota.App, jobs: Any, faults: Faults) -> None:
    @app.task(max_attempts=2)
    def child() -> int:
        if current_job().attempts == 1:
            faults.fail_times("checkpoints", 1, rota.EngineFull("full"))
            raise ConnectionError
        return 7

    result = app.task(name="parent", keep_done=60)(lambda: current_job().gather("all", [child.item()])).enqueue()
    drain(app, jobs.clock)

    assert result.get(0) == [7]


@pytest.mark.parametrize("operation", ["signal", "spend"])
def test_an_outage_only_postpones_the_cleanup(app: rota.App, jobs: Any, faults: Faults, operation: str) -> None:
    refunds = []
    jobs.store.set_limit("tokens", rate="100/s burst 100")
    app.queue("default", limits=["tokens"])

    @app.task
    def saga() -> None:
        try:
            current_job().step("charge", int)
            current_job().spend("tokens", 1)
            current_job().sleep("wait", 3600)
        except rota.Cancelled:
            current_job().step("refund", refunds.append, 1)
            raise

    result = saga.enqueue()
    app.drain()
    result.cancel()
    faults.fail_times(operation, 1, rota.EngineFull("full"))
    app.drain()
    assert refunds == []
    drain(app, jobs.clock)

    assert (refunds, result.record()) == ([1], None)


def test_a_failed_search_for_unseen_signals_leaves_the_job_successful(app: rota.App, faults: Faults) -> None:
    @app.task
    def flow() -> str:
        current_job().sleep("rest", 0, until=rota.Signal("paid", bool))
        faults.fail_times("checkpoint_values", 1, rota.EngineUnavailable("down"))
        return "done"

    result = flow.enqueue()
    app.drain()

    assert result.get(0) == "done"


def test_a_running_parent_cancels_the_children_that_the_caller_could_not(
    app: rota.App, jobs: Any, faults: Faults
) -> None:
    shipped = []
    ship = app.task(name="ship")(lambda: shipped.append(1))

    @app.task(priority=1)
    def parent() -> None:
        current_job().step("charge", int)
        if result.record().releases == 1:
            faults.fail_times("cancel_children", 1, rota.EngineUnavailable("down"))
            with pytest.raises(rota.OutcomeUnknown):
                result.cancel()
        current_job().gather("all", [ship.item()])

    result = parent.enqueue()
    app.drain_one()
    jobs.store.queue().run_now(result.id)
    app.drain_one()

    assert (shipped, result.record()) == ([], None)

"""A run that has lost its lease leaves everything to the next delivery. Contract: F1, F5, F16."""

from collections.abc import Callable, Iterator

import pytest

import rota
from rota import current_job
from rota.testing import ManualClock
from support.faults import Faults
from support.wait import until
from support.workers import WorkerThread, is_empty
from support.workflows import STEP_KINDS, refuse


class Worker:
    """Runs one workflow on a real worker, since a drain does not notice that a lease has expired."""

    def __init__(self, store: rota.Store, clock: ManualClock) -> None:
        self.store = store
        self._clock = clock
        self._has_stalled = False

    def stall_once(self) -> bool:
        """Let the running job's lease expire, unless that has happened before. Return whether it did."""
        if self._has_stalled:
            return False
        self._has_stalled = True
        self._clock.advance(60)
        return until(lambda: current_job().is_lost)

    def run(self, workflow: Callable[[], None]) -> int:
        """Wait for all deliveries of a new job, and return its ID."""
        app = rota.App(self.store)
        app.queue("default", visibility=0.1, concurrency=1)
        result = app.task(keep_done=3600)(workflow).enqueue()
        thread = WorkerThread(app)
        try:
            until(lambda: is_empty(self.store.queue()))
        finally:
            thread.stop()
        return result.id


@pytest.fixture
def worker() -> Iterator[Worker]:
    clock = ManualClock()
    with rota.open("memory://", clock=clock) as store:
        yield Worker(store, clock)


@pytest.mark.parametrize("kind", STEP_KINDS)
def test_no_step_starts(worker: Worker, kind: str) -> None:
    charges = []

    def flow() -> None:
        worker.stall_once()
        STEP_KINDS[kind]("charge", lambda: charges.append(1))

    worker.run(flow)

    assert charges == [1]


@pytest.mark.parametrize("kind", STEP_KINDS)
def test_no_second_step_starts(worker: Worker, kind: str) -> None:
    """The first step has made the run's writes, so no write stands between the loss and the second one's call."""
    charges = []

    def flow() -> None:
        current_job().step("reserve", lambda: None)
        worker.stall_once()
        STEP_KINDS[kind]("charge", lambda: charges.append(current_job().is_lost))

    worker.run(flow)

    assert charges == [False]


@pytest.mark.parametrize("kind", STEP_KINDS)
def test_giving_up_is_not_a_failure_of_the_step(worker: Worker, kind: str) -> None:
    errors: list[str] = []

    def export() -> None:
        if worker.stall_once():
            raise rota.Fail("interrupted")

    def flow() -> None:
        try:
            STEP_KINDS[kind]("export", export)
        finally:
            errors.extend(step.error for step in worker.store.queue().steps(current_job().id) if step.error)

    job_id = worker.run(flow)

    assert (errors, worker.store.get_job(job_id).state) == ([], "done")


@pytest.mark.parametrize("cause", [rota.StepFailed, rota.Cancelled])
def test_no_handler_is_entered(worker: Worker, cause: type[BaseException]) -> None:
    was_lost = []

    def flow() -> None:
        job = current_job()
        if cause is rota.Cancelled:
            job.step("cancel", worker.store.queue().request_cancel, job.id)
        if was_lost:
            worker.stall_once()
        try:
            job.step("ship", refuse)
        except cause:
            was_lost.append(job.is_lost)
            job.step("refund", int)
        if len(was_lost) == 1:
            raise rota.Snooze(0)

    worker.run(flow)

    assert was_lost == [False, False]


def test_an_outage_is_no_longer_waited_out(worker: Worker) -> None:
    faults = Faults(worker.store)
    faults.fails["save_checkpoints"] = lambda args: (
        rota.EngineUnavailable("down") if args[0][0].name == "step:charge" and worker.stall_once() else None
    )

    def flow() -> None:
        current_job().step("charge", int)

    worker.run(flow)

    assert faults.calls["save_checkpoints"] == 3  # The start, and the step of each delivery.

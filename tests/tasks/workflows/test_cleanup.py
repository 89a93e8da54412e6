"""Which code counts as the cleanup of a cancelled workflow, and when the job may be deleted. Contract: F16."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

import rota
from rota import current_job
from support.drain import drain
from support.workers import MEMORY
from support.workflows import refuse

pytestmark = MEMORY

PAID = rota.Signal("paid", bool)
Start = Callable[[Callable[[], Any]], Any]


@pytest.fixture
def run_cancelled(app: rota.App, jobs: Any) -> Start:
    """A function that drains a workflow whose first run finds a cancel request, and returns its result."""

    def run_cancelled(function: Callable[[], Any]) -> Any:
        result = app.task(function).enqueue()
        result.send(PAID, True)  # Without a checkpoint, the job would simply be deleted.
        result.cancel()
        app.drain(raises=False)
        return result

    return run_cancelled


def ship_in_a_group() -> None:
    try:
        current_job().step("ship", int)
    except rota.Cancelled as cancelled:
        group = BaseExceptionGroup("outer", [BaseExceptionGroup("inner", [cancelled])])
    raise group  # Outside the handler, like a `TaskGroup`.


def test_cancelled_in_a_group_shields_the_cleanup_and_ends_the_job(run_cancelled: Start) -> None:
    refunds = []

    def saga() -> None:
        try:
            ship_in_a_group()
        except* rota.Cancelled:
            current_job().step("refund", refunds.append, 1)
            raise

    assert (run_cancelled(saga).record(), refunds) == (None, [1])


def test_a_group_does_not_hide_a_skipped_compensation(run_cancelled: Start) -> None:
    def saga() -> None:
        try:
            ship_in_a_group()
        finally:
            with ThreadPoolExecutor() as pool:
                pool.submit(current_job().step, "refund", int).result()

    assert "cancelled at step 'refund', in another thread" in run_cancelled(saga).record().last_error


def test_an_error_beside_cancelled_keeps_the_job(run_cancelled: Start) -> None:
    def saga() -> None:
        try:
            current_job().step("ship", int)
        except rota.Cancelled as cancelled:
            raise BaseExceptionGroup("cleanup", [cancelled, ConnectionError("no refund")]) from None

    assert "no refund" in run_cancelled(saga).record().last_error


def test_raising_cancelled_without_a_request_deletes_nothing(app: rota.App, jobs: Any) -> None:
    @app.task(max_attempts=1)
    def saga() -> None:
        current_job().step("charge", int)
        raise rota.Cancelled

    result = saga.enqueue()
    app.drain(raises=False)

    assert result.record().state == "dead"


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_an_unfinished_compensation_leaves_a_dead_letter(
    app: rota.App, run_cancelled: Start, is_interrupted: bool
) -> None:
    has_started, refunds, causes = asyncio.Event(), [], []
    app.on_dead(lambda job, error: causes.append(type(error.__cause__)))

    async def refund() -> None:
        has_started.set()
        await asyncio.Event().wait()

    async def saga() -> None:
        job = current_job()
        try:
            await job.asleep("wait", 3600)
        except rota.Cancelled:
            with job.shield():
                refunds.append(asyncio.create_task(job.astep("refund", refund)))
                await has_started.wait()
            if is_interrupted:
                refunds[0].cancel()
                await asyncio.wait(refunds)
            raise

    record = run_cancelled(saga).record()

    assert (record.state, causes) == ("dead", [rota.Cancelled])
    assert "cancelled in the middle of step 'refund'" in record.last_error


@pytest.mark.parametrize("is_chained", [False, True])
def test_a_drain_inside_a_cleanup_shields_no_other_job(run_cancelled: Start, is_chained: bool) -> None:
    shipped, results = [], []

    def inner() -> None:
        current_job().step("ship", shipped.append, 1)

    def outer() -> None:
        try:
            current_job().sleep("wait", 3600)
        except rota.Cancelled:
            try:
                if is_chained:
                    current_job().step("refund", refuse)
            finally:
                results.append(run_cancelled(inner))

    run_cancelled(outer)

    assert (shipped, [result.record() for result in results]) == ([], [None])


def test_an_error_before_the_cleanup_is_retried(app: rota.App, jobs: Any, run_cancelled: Start) -> None:
    refunds = []

    def saga() -> None:
        job = current_job()
        job.receive(PAID, timeout=0)
        if job.attempts == 1:
            raise ConnectionError
        try:
            job.step("ship", int)
        finally:
            job.step("refund", refunds.append, 1)

    result = run_cancelled(saga)
    drain(app, jobs.clock)

    assert (refunds, result.record()) == ([1], None)


@pytest.mark.parametrize(("has_seen_cancelled", "delay"), [(False, 0), (True, 600)])
def test_a_request_during_a_run_ends_its_retry_delay_unless_the_cleanup_has_begun(
    app: rota.App, jobs: Any, has_seen_cancelled: bool, delay: int
) -> None:
    @app.task
    def saga() -> None:
        job = current_job()
        job.step("pay and cancel", lambda: result.send(PAID, True) and result.cancel())
        job.receive(PAID, timeout=0)
        if has_seen_cancelled:
            with suppress(rota.Cancelled):
                job.step("ship", int)
        raise rota.Retry(delay=600)

    result = saga.enqueue()
    app.drain_one()

    assert result.record().run_at == jobs.clock.now() + delay


@pytest.mark.parametrize("failure", ["step", "child", None])
def test_an_interrupted_failure_handler_may_be_followed_by_steps(app: rota.App, jobs: Any, failure: str | None) -> None:
    child = app.task(refuse)

    @app.task
    def saga() -> None:
        job = current_job()
        with suppress(rota.Cancelled):
            try:
                if failure is not None:
                    job.step("ship", refuse) if failure == "step" else job.gather("ship", [child.item()])
            finally:
                job.sleep("grace period", 3600)
        try:
            job.step("notify", int)
        finally:
            job.sleep("replay", 1)

    result = saga.enqueue()
    app.drain(raises=False)
    result.cancel()
    drain(app, jobs.clock)

    assert result.record() is None


@pytest.mark.parametrize(("ending", "max_attempts"), [("release", 1), ("lost lease", 1), ("retry", 3)])
def test_a_plain_child_that_was_cancelled_on_another_worker_does_not_run_again(
    app: rota.App, jobs: Any, ending: str, max_attempts: int
) -> None:
    calls = []
    child = app.task(name="child", max_attempts=max_attempts)(lambda: calls.append(1))
    app.task(name="parent")(lambda: current_job().gather("all", [child.item()], errors="return")).enqueue()
    app.drain_one()

    claimed = jobs.store.queue().claim_one()
    assert child.get_result(claimed.id).cancel()
    jobs.clock.advance(600) if ending == "lost lease" else getattr(claimed, ending)()
    drain(app, jobs.clock)

    assert (calls, jobs.records()) == ([], [])


def test_a_request_while_the_children_are_being_prepared_keeps_them_from_starting(app: rota.App, jobs: Any) -> None:
    shipped = []
    ship = app.task(name="ship", priority=1)(lambda: shipped.append(1))

    @ship.on_enqueue
    def cancel(spec: rota.JobSpec[Any]) -> None:
        result.cancel()

    result = app.task(name="parent")(lambda: current_job().gather("all", [ship.item()])).enqueue()
    app.drain()

    assert (shipped, jobs.records()) == ([], [])


def test_a_gather_raises_cancelled_even_if_every_child_has_succeeded(app: rota.App, jobs: Any) -> None:
    child = app.task(name="child")(lambda: result.cancel())
    result = app.task(name="parent", keep_done=60)(lambda: current_job().gather("all", [child.item()])).enqueue()
    app.drain()

    assert jobs.records() == []


def test_only_the_cleanup_sees_a_signal_that_was_sent_after_the_request(app: rota.App, jobs: Any) -> None:
    @app.task
    def saga() -> list[bool | None]:
        job = current_job()
        job.step("cancel and pay", lambda: result.cancel() and result.send(PAID, True))
        with pytest.raises(rota.Cancelled):
            job.sleep("hold", 3600, until=PAID)
        with pytest.raises(rota.Cancelled):
            job.receive(PAID, timeout=0)
        with job.shield():
            return [job.sleep("grace period", 3600, until=PAID), job.receive(PAID, timeout=0)]

    result = saga.enqueue()
    app.drain()

    assert result.get(0) == [True, True]


def test_a_cancelled_receive_does_not_count_as_a_signal(app: rota.App, jobs: Any, run_cancelled: Start) -> None:
    approved = rota.Signal("approved", bool)

    def saga() -> bool | None:
        try:
            return current_job().receive(approved, timeout=3600)
        except rota.Cancelled:
            return current_job().sleep("grace period", 60, until=approved)

    result = run_cancelled(saga)
    drain(app, jobs.clock)

    assert result.get(0) is False

"""Sagas whose replay does not reach all of their stored steps. Contract: F16."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any

import pytest

import rota
from rota import current_job
from support.drain import drain
from support.workers import logged
from support.workflows import refuse

pytestmark = pytest.mark.parametrize("engine", ["memory"], indirect=True)

ADDITIONS = {
    "step": lambda job: job.step("new", int),
    "parallel": lambda job: job.parallel({"new": int}),
    "loop": lambda job: job.loop("new", lambda _: None, 0),
    "sleep": lambda job: job.sleep("new", 0),
    "receive": lambda job: job.receive(rota.Signal("new", int), timeout=0),
    "gather": lambda job: job.gather("new", []),
}


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("change", [*ADDITIONS, "removal"])
def test_following_the_dead_letters_advice_cleans_up(app: rota.App, jobs: Any, change: str, returns: bool) -> None:
    undone, version = list[list[str]](), "old"

    @app.task
    def book() -> None:
        job, begun = current_job(), []
        try:
            if version != "old" and change in ADDITIONS:
                with job.shield() if version == "fixed" else nullcontext():
                    ADDITIONS[change](job)
            if (version, change) != ("changed", "removal"):
                begun.append("room")
                job.step("room", int)
            job.sleep("wait", 3600)
        except rota.Cancelled, rota.Fail:
            with job.shield():
                job.step("undo", undone.append, begun)
            if not returns:
                raise

    result = book.enqueue()
    app.drain()
    version = "changed"
    result.cancel()
    app.drain(raises=False)
    for advice in ("stored step 'room'", "restore removed ones", "inside job.shield()", "live data"):
        assert advice in result.record().last_error
    (group,) = jobs.store.queue().failures()
    assert group.cause.endswith("its steps have changed, or depend on live data.")

    version = "fixed"
    jobs.store.queue().redrive([result.id])
    app.drain()

    assert (undone, result.record()) == ([["room"]], None)


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("in_thread", [False, True])
@pytest.mark.parametrize(
    ("error", "when"), [(ConnectionError, "first"), (ConnectionError, "later"), (rota.Fail, "later")]
)
def test_steps_after_an_outside_error_do_not_block_the_cleanup(
    app: rota.App, jobs: Any, error: type[Exception], when: str, in_thread: bool, returns: bool, caplog: Any
) -> None:
    effects, errors = list[str](), [error]

    async def record(name: str) -> None:
        effects.append(name)

    async def step(name: str) -> None:
        job = current_job()
        with job.shield():
            await (
                asyncio.to_thread(job.step, name, effects.append, name) if in_thread else job.astep(name, record, name)
            )

    @app.task(backoff=0)
    async def book() -> None:
        try:
            if errors and when == "first":
                raise errors.pop()
            await step("room")
            if errors:
                raise errors.pop()
            await current_job().asleep("wait", 3600)
        except rota.Cancelled:
            await step("undo")
            if not returns:
                raise
        except Exception:
            await step("alert")
            raise
        finally:
            await step("audit")

    result = book.enqueue()
    app.drain(raises=False)
    result.cancel()
    app.drain()

    assert (sorted(effects), result.record()) == (["alert", "audit", "room", "undo"], None)
    assert [record.step for record in logged(caplog, "step_not_replayed")] == ["alert"]


def test_a_new_step_that_fails_in_front_of_stored_ones_is_logged(app: rota.App, jobs: Any, caplog: Any) -> None:
    steps = {"room": lambda: 1}

    @app.task(max_attempts=1)
    def book() -> None:
        try:
            for name, function in steps.items():
                current_job().step(name, function)
            current_job().sleep("wait", 1)
        except rota.Fail:
            return

    book.enqueue()
    app.drain()
    steps = {"new": lambda: 1 // 0} | steps
    jobs.clock.advance(1)
    app.drain()

    assert [record.step for record in logged(caplog, "step_not_replayed")] == ["room"]


def fail_outside_the_steps(job: rota.CurrentJob) -> None:
    raise ConnectionError


def fail_twice(job: rota.CurrentJob) -> None:
    try:
        raise ConnectionError
    finally:
        job.step("alert", refuse)


def fail_in_a_group(job: rota.CurrentJob) -> None:
    raise ExceptionGroup("steps", job.parallel({"ship": refuse}, errors="return"))


def finish_a_handler(job: rota.CurrentJob) -> None:
    try:
        raise ConnectionError
    except ConnectionError:
        with job.shield():
            job.step("alert", int)


# What precedes a step, and whether a replay may then miss that step although the code is unchanged.
PRELUDES: dict[str, tuple[Callable[[Any], object], bool]] = {
    "nothing": (lambda job: None, False),
    "a failed step": (lambda job: job.step("ship", refuse), False),
    "a failed child": (lambda job: job.gather("ship", [rota.JobSpec({}, name="refuse")]), False),
    "a group of failed steps": (fail_in_a_group, False),
    "a handler that has ended": (finish_a_handler, False),
    "an outside error": (fail_outside_the_steps, True),
    "an outside error and a failed step": (fail_twice, True),
}


@pytest.mark.parametrize("kind", ["step", "parallel", "loop", "gather"])
@pytest.mark.parametrize("prelude", PRELUDES)
def test_only_work_that_followed_an_outside_error_may_be_missed(
    app: rota.App, jobs: Any, prelude: str, kind: str, caplog: Any
) -> None:
    (precede, may_be_missed), is_removed = PRELUDES[prelude], False
    app.task(refuse)

    @app.task
    def book() -> None:
        job = current_job()
        with suppress(Exception):
            try:
                precede(job)
            finally:
                if not is_removed:
                    ADDITIONS[kind](job)
        job.sleep("wait", 3600)

    result = book.enqueue()
    app.drain(raises=False)
    is_removed = True
    result.cancel()
    app.drain(raises=False)

    if may_be_missed:
        assert result.record() is None
    else:
        assert result.record().last_error.startswith("no cleanup ran")
    assert len(logged(caplog, "step_not_replayed")) == may_be_missed


def test_a_step_that_a_handler_has_only_replayed_must_still_be_reached(app: rota.App, jobs: Any) -> None:
    runs = iter(["healthy", "failing", "changed"])

    @app.task
    def book() -> None:
        job, run = current_job(), next(runs)
        with suppress(ConnectionError):
            try:
                if run == "failing":
                    raise ConnectionError
            finally:
                if run != "changed":
                    job.step("room", int)
        job.sleep("wait", 3600)

    result = book.enqueue()
    app.drain()
    jobs.store.queue().run_now(result.id)
    app.drain()
    result.cancel()
    app.drain(raises=False)

    assert "did not replay the stored step 'room'" in result.record().last_error


def test_a_removed_step_is_not_logged_if_nothing_has_gone_wrong(app: rota.App, jobs: Any, caplog: Any) -> None:
    names = iter(["old", "new"])

    @app.task
    def book() -> None:
        name = next(names)
        current_job().step(name, len, name)
        current_job().sleep("wait", 1)

    book.enqueue()
    drain(app, jobs.clock)

    assert (jobs.records(), logged(caplog, "step_not_replayed")) == ([], [])

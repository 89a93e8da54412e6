"""Sagas whose replay does not reach all of their stored steps. Contract: F16."""

import asyncio
from contextlib import nullcontext
from typing import Any

import pytest

import rota
from rota import current_job
from support.workers import logged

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
        except (rota.Cancelled, rota.Fail):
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

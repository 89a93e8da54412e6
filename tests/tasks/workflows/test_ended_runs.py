"""The first wait or error ends a run, whatever the task does with the exception. Contract: F5, F6, F9."""

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

import rota
from rota import current_job
from support.workers import MEMORY
from support.workflows import refuse

pytestmark = MEMORY


@pytest.mark.parametrize("call", ["sleep", "receive", "gather"])
def test_nothing_starts_after_a_swallowed_wait(app: rota.App, jobs: Any, call: str) -> None:
    child = app.task(name="child")(lambda: None)

    @app.task
    def flow() -> None:
        job = current_job()
        with suppress(BaseException):
            job.sleep("cooling off", 60)
        if call == "sleep":
            job.sleep("next", 3600)
        elif call == "receive":
            job.receive(rota.Signal("next", bool), timeout=0)
        else:
            job.gather("next", [child.item()])

    result = flow.enqueue()

    assert app.drain() == 1
    assert [step.name for step in jobs.store.queue().steps(result.id)] == ["cooling off"]
    assert result.record().run_at == jobs.clock.now() + 60


def hide_a_mistake() -> int:
    with suppress(BaseException):
        current_job().step("nested", int)
    return 1


AFTER_A_MISTAKE: dict[str, Callable[[Any, Any], Any]] = {
    "a failure": lambda job, go_on: job.step("a", lambda: hide_a_mistake() and refuse()),
    "a sibling": lambda job, go_on: job.parallel({"a": hide_a_mistake, "b": go_on}, limit=1),
    "the end of parallel": lambda job, go_on: job.parallel({"a": hide_a_mistake}),
    "a round": lambda job, go_on: job.loop("a", lambda cursor: go_on() if cursor else hide_a_mistake(), 0),
    "an interval": lambda job, go_on: job.loop("a", lambda cursor: hide_a_mistake(), 0, interval=60),
}


@pytest.mark.parametrize("sequel", AFTER_A_MISTAKE)
def test_a_step_cannot_hide_a_mistake(app: rota.App, jobs: Any, sequel: str) -> None:
    effects = []

    @app.task
    def flow() -> None:
        with suppress(rota.StepFailed):
            AFTER_A_MISTAKE[sequel](current_job(), lambda: effects.append("step"))
        effects.append("task")

    result = flow.enqueue()
    app.drain(raises=False)

    assert (effects, result.record().state) == ([], "dead")
    assert "step 'nested' is inside" in result.record().last_error


def test_a_gather_beside_a_step_enqueues_nothing(app: rota.App, jobs: Any) -> None:
    child = app.task(name="child")(lambda: None)

    @app.task
    async def flow() -> None:
        job = current_job()
        await asyncio.gather(job.agather("a", [child.item()]), job.astep("b", asyncio.sleep, 0), return_exceptions=True)

    flow.enqueue()
    app.drain(raises=False)

    assert [(job.name, job.state) for job in jobs.records()] == [("flow", "dead")]


@pytest.mark.parametrize("sequel", ["mistake", "snooze"])
@pytest.mark.parametrize(("ending", "errors"), [("wait", []), ("error", [ValueError])])
def test_a_finally_block_does_not_replace_the_ending(
    app: rota.App, jobs: Any, ending: str, errors: list[type], sequel: str
) -> None:
    seen = []

    @app.around
    def middleware() -> Iterator[None]:
        try:
            yield
        except (ValueError, rota.Fail) as error:
            seen.append(type(error))
            raise

    @app.task
    def flow() -> None:
        job = current_job()
        try:
            with job.shield():
                job.sleep("a", 60) if ending == "wait" else job.step("a", int, "not a number")
        finally:
            if sequel == "snooze":
                raise rota.Snooze(1)
            job.step("", int)

    result = flow.enqueue()
    result.send(rota.Signal("paid", bool), True)
    result.cancel()  # This makes the snooze a mistake too.
    app.drain(raises=False)

    assert (seen, result.record().state) == (errors, "pending")


def test_a_step_that_exits_ends_the_attempt(app: rota.App, jobs: Any) -> None:
    effects = []

    @app.task
    def flow() -> None:
        with suppress(SystemExit):
            current_job().parallel({"a": sys.exit, "b": lambda: effects.append("step")}, limit=1)
        effects.append("task")

    result = flow.enqueue()
    app.drain(raises=False)

    assert (effects, result.record().attempts) == ([], 1)

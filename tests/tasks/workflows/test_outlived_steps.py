"""Steps and waits that their task does not wait for. Contract: F1, F9."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Any

import pytest
from asgiref.sync import sync_to_async

import rota
from rota import current_job
from rota.worker import heartbeat
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, SQLITE, WorkerThread, logged
from tasks.workflows import stray_app

EVENT = "step_outlived_job"
CALLS = {"astep": ("mail", asyncio.sleep, 0), "asleep": ("rest", 0), "agather": ("children", [])}


@SQLITE
@pytest.mark.parametrize(
    ("call", "earlier_step", "runs"),
    [("step", False, True), ("step", True, True), ("failing step", True, True), ("sleep", False, False)],
)
@pytest.mark.parametrize(
    ("name", "way"),
    [
        ("leave_thread", "worker"),
        ("leave_thread", "drain"),
        ("leave_asyncio_task", "worker"),
        ("leave_asyncio_task", "drain"),
        pytest.param("leave_thread_in_process", "worker", marks=pytest.mark.long),
    ],
)
def test_a_late_step_runs_and_a_late_wait_is_logged(
    url: str, tmp_path: Path, caplog: Any, name: str, way: str, call: str, earlier_step: bool, runs: bool
) -> None:
    app, task = stray_app.app, getattr(stray_app, name)
    with rota.open(url) as store:
        app.bind(store)
        result = task.enqueue(str(tmp_path), call, earlier_step)
        worker = WorkerThread(app) if way == "worker" else None
        if worker is None:
            app.drain()
        result.get(WAIT_TIMEOUT)

        (tmp_path / "go").touch()
        last = stray_app.run_event_loop.enqueue(str(tmp_path))
        if worker is None:
            app.drain()
        else:
            last.get(WAIT_TIMEOUT)
            worker.stop()

        warnings = [(record.job_id, record.job_name, record.step) for record in logged(caplog, EVENT)]
        assert warnings == ([] if runs else [(result.id, task.name, "first"), (result.id, task.name, "second")])
        assert (result.record().state, (tmp_path / "ran").exists()) == ("done", runs)


@MEMORY
@pytest.mark.parametrize("is_scheduled", [False, True], ids=["no await", "create_task"])
@pytest.mark.parametrize("method", CALLS)
def test_a_call_that_has_not_started_dead_letters_its_job(
    app: rota.App, jobs: Any, method: str, is_scheduled: bool
) -> None:
    strays = []

    @app.task(keep_done=60)
    async def sign_up() -> None:
        call = getattr(current_job(), method)(*CALLS[method])
        await current_job().astep("awaited", asyncio.sleep, 0)
        strays.append(asyncio.create_task(call) if is_scheduled else call)

    async def main() -> None:
        await app.adrain(raises=False)
        await asyncio.gather(*strays, return_exceptions=True)

    result = sign_up.enqueue()
    asyncio.run(main())

    assert result.record().state == "dead"
    assert f"before its call of {method}() had started: await it" in result.record().last_error


@MEMORY
def test_a_step_that_is_running_when_middleware_ends_dead_letters_its_job(app: rota.App, jobs: Any) -> None:
    step = SlowStep(is_late=False)

    @app.around
    def audit() -> Iterator[None]:
        yield
        threading.Thread(target=step.run, args=[current_job()]).start()
        assert step.is_blocked.wait(WAIT_TIMEOUT)

    result = app.task(lambda: None, name="sign_up", keep_done=60).enqueue()
    app.drain(raises=False)
    step.go.set()

    assert step.is_finished.wait(WAIT_TIMEOUT)
    assert result.record().state == "dead"


@MEMORY
@pytest.mark.parametrize("has_hook", [False, True])
def test_a_leftover_helper_can_only_take_plain_steps(app: rota.App, jobs: Any, has_hook: bool) -> None:
    handles, values = [], iter(["stored", "called"])

    @app.task(keep_done=60)
    def sign_up() -> None:
        handles.append(current_job())
        if len(handles) == 1:
            current_job().step("first", lambda: next(values))
            raise rota.Snooze(0)

    if has_hook:
        sign_up.on_success(lambda job, result: None)
    sign_up.enqueue()
    app.drain()
    job = handles[-1]

    assert [job.step(name, lambda: next(values)) for name in ("first", "second")] == ["stored", "called"]
    with pytest.raises(RuntimeError, match="already succeeded"):
        job.sleep("rest", 0)
    with pytest.raises(RuntimeError, match="already succeeded"):
        job.step("credit", rota.atomic(jobs.store.transaction)(lambda tx: None))


@MEMORY
def test_steps_that_a_task_or_its_middleware_waits_for_are_not_logged(app: rota.App, jobs: Any, caplog: Any) -> None:
    """The first step of each task follows the warning's advice."""
    effects = list[str]()

    async def record(name: str) -> None:
        effects.append(name)

    @app.around
    async def audit() -> AsyncIterator[None]:
        yield
        await current_job().astep("audit", record, "audit")

    @app.task
    async def awaits() -> None:
        await current_job().astep("direct", record, "direct")
        await asyncio.create_task(current_job().astep("mail", record, "awaited"))

    @app.task
    def joins() -> None:
        current_job().step("direct", effects.append, "direct")
        thread = threading.Thread(target=current_job().step, args=("mail", effects.append, "joined"))
        thread.start()
        thread.join()

    awaits.enqueue()
    joins.enqueue()
    app.drain()

    assert (effects, logged(caplog, EVENT)) == (["direct", "awaited", "audit", "direct", "joined", "audit"], [])


class SlowStep:
    """A step that blocks until `go` is set: inside its function, or with `is_late` before it has begun."""

    def __init__(self, *, is_late: bool) -> None:
        self.is_blocked, self.go, self.is_finished = threading.Event(), threading.Event(), threading.Event()
        self._is_late = is_late

    def _block(self) -> None:
        self.is_blocked.set()
        assert self.go.wait(WAIT_TIMEOUT)

    def run(self, job: rota.CurrentJob) -> None:
        with suppress(BaseException):
            if self._is_late:
                self._block()
            job.step("slow", self._block)
        self.is_finished.set()

    async def arun(self, job: rota.CurrentJob) -> None:
        with suppress(BaseException):
            if self._is_late:
                await asyncio.to_thread(self._block)
            await job.astep("slow", asyncio.to_thread, self._block)
        self.is_finished.set()


HAND_OFFS: dict[str, Callable[[SlowStep, rota.CurrentJob], Any]] = {
    "to_thread": lambda step, job: asyncio.to_thread(step.run, job),
    "sync_to_async": lambda step, job: sync_to_async(step.run, thread_sensitive=False)(job),
    "shield": lambda step, job: asyncio.shield(step.arun(job)),
}


@pytest.mark.parametrize("hand_off", HAND_OFFS)
@pytest.mark.parametrize(
    ("interruption", "returns"),
    [("timeout", False), ("lost lease", False), ("shutdown", False), ("timeout", True), ("lost lease", True)],
)
def test_an_awaited_step_that_outlasts_an_interruption_is_not_logged(
    app: rota.App, caplog: Any, monkeypatch: pytest.MonkeyPatch, hand_off: str, interruption: str, returns: bool
) -> None:
    """With `returns`, the task swallows its cancellation, and does so before the step begins, as F9 requires."""
    step, handlers = SlowStep(is_late=returns), list[Any]()
    # Renew often, and later advance the event loop's clock: a short lease or timeout could expire on a busy machine.
    monkeypatch.setattr(heartbeat, "RENEWAL_FRACTION", 0.005)

    @app.task(timeout=FOREVER, backoff=3600)
    async def book() -> None:
        handlers.append(asyncio.current_task())
        try:
            await HAND_OFFS[hand_off](step, current_job())
        except asyncio.CancelledError:
            if not returns:
                raise

    result = book.enqueue()
    worker = WorkerThread(app, grace=0)
    assert step.is_blocked.wait(WAIT_TIMEOUT)
    if interruption == "timeout":
        loop = handlers[0].get_loop()
        loop.call_soon_threadsafe(setattr, loop, "time", lambda: monotonic() + FOREVER)
    elif interruption == "lost lease":
        result.cancel(force=True)
    else:
        app.stop()
    until(handlers[0].done)

    step.go.set()
    assert step.is_finished.wait(WAIT_TIMEOUT)
    worker.stop()
    app.close()

    assert not logged(caplog, EVENT)

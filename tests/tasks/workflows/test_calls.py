"""The store calls of steps and gathers, and what concurrent workflows share. Contract: F8, F15, F16."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from contextvars import Context
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

import rota
from rota import current_job
from rota.client._async import runtime
from support.faults import Faults
from support.workers import MEMORY

WORKFLOW_CALLS = "checkpoints", "checkpoint_values", "save_checkpoints", "save_output", "signal", "list_jobs"


@pytest.fixture
def elapse(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """A function that ages the answers of saves, which otherwise stay fresh however slow the machine is."""
    times = [0.0]
    for module in ("cancellation", "_sync.storage", "_async.storage"):
        monkeypatch.setattr(f"rota.tasks.workflows.{module}.monotonic", lambda: sum(times))
    return times.append


def count(calls: Counter[str]) -> dict[str, int]:
    return {name: calls[name] for name in WORKFLOW_CALLS if calls[name]}


async def nothing() -> None:
    pass


@pytest.mark.parametrize("api", ["sync", "async"])
@pytest.mark.parametrize(("pause", "reads"), [(0.009, {}), (0.011, {"checkpoint_values": 4})])
def test_a_step_is_one_call_if_it_follows_the_last_closely(
    app: rota.App, jobs: Any, elapse: Any, api: str, pause: float, reads: dict[str, int]
) -> None:
    calls = Faults(jobs.store).calls

    def flow(steps: int) -> None:
        for number in range(steps):
            current_job().step(str(number), int)
            elapse(pause)

    async def aflow(steps: int) -> None:
        for number in range(steps):
            await current_job().astep(str(number), nothing)
            elapse(pause)

    task = app.task(flow if api == "sync" else aflow, keep_done=60)
    task.enqueue(0)
    app.drain()
    assert count(calls) == {}

    task.enqueue(5)
    app.drain()
    assert count(calls) == {"save_checkpoints": 1 + 5} | reads


@pytest.mark.parametrize("api", ["sync", "async"])
def test_the_calls_of_a_parent(app: rota.App, jobs: Any, elapse: Any, api: str) -> None:
    """These are besides its claims, its settlements and the transaction that enqueues its children."""
    calls, child = Faults(jobs.store).calls, app.task(nothing)
    items = [child.item()] * 3

    def parent() -> None:
        current_job().gather("all", items)

    async def aparent() -> None:
        await current_job().agather("all", items)

    app.task(parent if api == "sync" else aparent, keep_done=60).enqueue()

    assert app.drain() == 2 + 3
    assert jobs.store.queue().stats().pending == 0
    assert count(calls) == {"save_checkpoints": 2, "checkpoint_values": 1, "list_jobs": 1}


def test_a_sweep_deletes_the_children_of_many_parents_in_one_call(app: rota.App, jobs: Any) -> None:
    faults, child = Faults(jobs.store), app.task(nothing)

    @app.task(keep_done=60)
    def parent() -> None:
        current_job().gather("all", [child.item()] * 2)

    app.enqueue_many([parent.item()] * 4)
    app.drain()
    assert len(jobs.records()) == 4 * 3
    jobs.clock.advance(61)
    faults.calls.clear()

    jobs.store.queue().sweep_expired()

    assert [faults.calls[name] for name in ("purge_children", "purge", "list_jobs")] == [1, 0, 0]
    assert jobs.records() == []


@pytest.mark.parametrize("canceller", ["this process", "another, during the step", "another, after the save"])
def test_no_step_starts_after_a_cancellation(app: rota.App, jobs: Any, elapse: Any, canceller: str) -> None:
    started = []

    def cancel_from_outside(when: str) -> None:
        if canceller == f"another, {when}":
            jobs.store.queue().context.engine.request_cancel(result.id)
            elapse(0.011)

    @app.task
    def flow() -> None:
        current_job().step("first", cancel_from_outside, "during the step")
        cancel_from_outside("after the save")
        if canceller == "this process":
            result.cancel()
        current_job().step("second", started.append, "second")

    result = flow.enqueue()
    app.drain()

    assert (started, result.record()) == ([], None)


@MEMORY
def test_a_run_that_has_outlived_its_claim_repeats_no_step(app: rota.App, jobs: Any) -> None:
    """Contract: F1."""
    effects, queue = list[str](), jobs.store.queue()

    @app.task
    def flow() -> None:
        job = current_job()
        if job.attempts == 2 and not effects:
            jobs.clock.advance(3600)
            effects.append("taken over")
            queue.context.engine.signal(job.id, "step:charge", "null")
        job.sleep("start", 0)
        if not effects:
            raise rota.Retry(delay=0)
        job.step("charge", effects.append, "charged again")

    flow.enqueue()
    app.drain(raises=False)

    assert effects == ["taken over"]


@pytest.fixture
def together(url: str, elapse: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Runs three async workflows, whose first commits after `meet()` all wait for each other."""
    barrier, has_met, run_commit = asyncio.Barrier(3), set[int](), runtime.run_commit

    async def wait_and_commit(engine: Any, commit: Any) -> None:
        if current_job().id in has_met:
            has_met.remove(current_job().id)
            await barrier.wait()
        await run_commit(engine, commit)

    async def meet() -> None:
        await current_job().astep("start", nothing)
        await barrier.wait()
        has_met.add(current_job().id)

    def run(workflow: Callable[[int], Any]) -> list[Any]:
        task = app.task(workflow, keep_done=60)
        results = app.enqueue_many(task.item(number) for number in range(3))
        app.run(burst=True, signals=False, concurrency=3)
        return [record and record.state for record in (result.record() for result in results)]

    monkeypatch.setattr(runtime, "run_commit", wait_and_commit)
    with closing(rota.App(url)) as app:
        yield SimpleNamespace(app=app, faults=Faults(app.store), meet=meet, run=run)


@pytest.mark.parametrize("is_locked", [False, True])
def test_concurrent_steps_share_a_commit_unless_one_is_locked(together: Any, engine: str, is_locked: bool) -> None:
    is_locked &= engine != "sqlite"  # There, a transaction locks the whole store.
    store, sizes, locked, finished = together.app.store.as_async(), [], asyncio.Event(), asyncio.Barrier(3)
    together.faults.fails["save_checkpoints"] = lambda args: sizes.append(
        [each.name for each in args[0]].count("step:a")
    )

    async def lock(job_id: int) -> None:
        async with store.transaction() as tx:
            await store.queue().signal(job_id, "lock", 1, tx=tx)
            locked.set()
            await finished.wait()

    async def flow(number: int) -> None:
        await together.meet()
        if is_locked and number == 0:
            holder = asyncio.create_task(lock(current_job().id), context=Context())
            await locked.wait()
        await current_job().astep("a", nothing)
        if is_locked:
            await (holder if number == 0 else finished.wait())

    assert together.run(flow) == ["done"] * 3
    assert {size for size in sizes if size} == ({3, 1} if is_locked else {3})


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_concurrent_gathers_share_a_transaction_unless_one_is_cancelled(
    together: Any, monkeypatch: pytest.MonkeyPatch, is_cancelled: bool
) -> None:
    app, ran, met = together.app, list[int](), set[int]()
    begin = Mock(wraps=app.store.session.engine.begin)
    monkeypatch.setattr(app.store.session.engine, "begin", begin)

    @app.task
    async def child(number: int) -> None:
        ran.append(number)

    async def flow(number: int) -> None:
        if number not in met:
            met.add(number)
            await together.meet()
            if is_cancelled and number == 1:
                app.store.queue().context.engine.request_cancel(current_job().id)
        else:
            await current_job().astep("start", nothing)
        await current_job().agather("all", [child.item(number)])

    assert together.run(flow) == ["done", None if is_cancelled else "done", "done"]
    assert sorted(ran) == ([0, 2] if is_cancelled else [0, 1, 2])
    assert is_cancelled or begin.call_count == 1


@MEMORY
def test_a_replay_does_not_inspect_its_functions_again(app: rota.App, jobs: Any) -> None:
    evaluations.clear()

    @app.task
    def flow() -> None:
        for number in range(5):
            current_job().step(str(number), annotated)
            current_job().sleep(str(number), 1)

    flow.enqueue()
    for _ in range(6):
        app.drain()
        jobs.clock.advance(1)

    assert (jobs.records(), len(evaluations)) == ([], 1)


evaluations: list[None] = []


def annotated() -> "evaluations.append(None) or int":  # noqa: UP037
    return 1


@MEMORY
def test_metrics_count_the_runs_that_end_in_a_wait_but_no_wake_job(url: str) -> None:
    """Contract: W2."""
    with closing(rota.App(url)) as app:
        errors = [ConnectionError()]

        @app.task(backoff=0)
        def flow() -> None:
            if errors:
                raise errors.pop()
            current_job().sleep("trial", 3600)

        app.enqueue_many([flow.item()] * 3)
        context = app.store.queue().context
        context.engine.enqueue([context.new_job(rota.JobSpec({}))._replace(name="rota.wake")])
        app.run(burst=True, signals=False)

        (task,) = app.store.metric_totals(by_task=True)
        assert (task.done, task.retried, task.runs, task.failure_rate) == (0, 1, 4, 1)

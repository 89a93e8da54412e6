"""A task that a job calls as a function is part of that job, but its ack does not finish it. Contract: K20."""

from __future__ import annotations

import asyncio
import os
import runpy
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from greenlet import greenlet

import rota
from support.workers import run_script

SHOP = """
import rota

app = rota.App("sqlite:///jobs.db?durability=normal")
acks = []

def ack():
    acks.append(rota.current_job().ack())

@app.task
def serve():
    ack()

@app.task
async def aserve():
    acks.append(await rota.current_job().aack())

@app.task(keep_done=60)
def serve_all():
    for _ in range(3):
        serve()

@app.task(keep_done=60)
async def aserve_all():
    for _ in range(3):
        await aserve()

@app.task(processes=True)
def serve_in_child():
    serve_all()
"""


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Any]:
    (tmp_path / "script.py").write_text(SHOP)
    shop = SimpleNamespace(**runpy.run_path(str(tmp_path / "script.py")))
    shop.app.bind("memory://")
    with closing(shop.app):
        yield shop


@pytest.fixture(params=["worker", "drain"])
def run_jobs(shop: Any, request: pytest.FixtureRequest) -> Any:
    return lambda: shop.app.drain(raises=False) if request.param == "drain" else shop.app.run(burst=True)


# What the call shares with its job


def test_a_called_task_reads_and_acts_on_its_callers_job(app: rota.App, jobs: Any) -> None:
    app.queue("default", limits=["tokens"])
    jobs.store.set_limit("tokens", rate="1/h burst 10")
    seen, steps = [], []

    @app.task(queue="other")
    def called(customer: int) -> None:
        job = rota.current_job()
        seen.append((job.id, job.name, job.queue, job.attempts, job.arguments))
        job.step("charge", lambda: steps.append(customer))
        if job.attempts == 1:
            raise rota.Retry(delay=0)
        job.progress(0.5)
        job.emit(customer)
        job.spend("tokens", 1_000)

    @app.task(keep_done=60)
    def caller(month: str) -> None:
        called(7)

    result = caller.enqueue("May")
    app.drain(raises=False)

    assert seen == [(result.id, "caller", "default", attempt, {"month": "May"}) for attempt in (1, 2)]
    assert steps == [entry.value for entry in result.stream()] == [7]
    assert result.record().progress.done == 0.5
    assert jobs.store.limits()[0].next_start_at > jobs.clock.now() + 900 * 3600


@pytest.mark.parametrize(
    ("error", "state", "attempts"),
    [
        (rota.Retry(delay=60), "pending", 1),
        (rota.Snooze(60), "pending", 0),
        (rota.Fail("declined"), "dead", 1),
        (LookupError(), "pending", 1),
    ],
)
def test_a_called_tasks_error_ends_the_whole_attempt_by_the_callers_rules(
    app: rota.App, error: Exception, state: str, attempts: int
) -> None:
    unexpected = []

    @app.task(max_attempts=1, fail_on=LookupError)
    def called() -> None:
        raise error

    @called.on_retry
    @called.on_dead
    def hook(job: rota.CurrentJob, error: BaseException) -> None:
        unexpected.append("hook")

    @app.task
    def caller() -> None:
        called()
        unexpected.append("the rest of the job")

    with app.testing():
        result = caller.enqueue()
        app.drain(raises=False)

        assert (result.record().state, result.record().attempts, unexpected) == (state, attempts, [])


def get_pid() -> int:
    return os.getpid()


def test_a_called_task_has_no_timeout_or_process_of_its_own(app: rota.App) -> None:
    in_process = app.task(queue="other", processes=True)(get_pid)

    @app.task(timeout=0.001)
    async def slow() -> None:
        await asyncio.sleep(0.05)

    @app.task
    async def caller() -> int:
        await slow()
        return in_process()

    with closing(app):
        result = caller.enqueue()
        app.run(queues=["default"], burst=True)

        assert result.get(0) == os.getpid()


# Acks


@pytest.mark.parametrize("name", ["serve_all", "aserve_all"])
def test_a_second_called_ack_dead_letters_the_job(shop: Any, run_jobs: Any, name: str) -> None:
    result = getattr(shop, name).enqueue()
    run_jobs()

    assert (shop.acks, result.record().state) == ([True], "dead")
    assert "Enqueue such a task instead of calling it" in result.record().last_error


@pytest.mark.parametrize("then", ["return", "raise", "call again"])
def test_a_called_tasks_write_commits_once(app: rota.App, jobs: Any, then: str) -> None:
    ledger = jobs.store.queue("ledger")

    @app.task
    def deposit() -> None:
        with jobs.store.transaction() as tx:
            ledger.enqueue(30, tx=tx)
            rota.current_job().ack(tx=tx)

    @app.task(backoff=0)
    def caller() -> str:
        deposit()
        if then == "raise":
            raise ConnectionError
        if then == "call again":
            with suppress(Exception):
                deposit()
        return "the rest has run"

    result = caller.enqueue()
    app.drain(raises=False)

    assert [job.payload for job in ledger.jobs()] == [30]
    assert result.get(0) == "the rest has run" if then == "return" else result.record().state == "dead"


def test_a_called_ack_that_is_rolled_back_does_not_count(app: rota.App, jobs: Any) -> None:
    @app.task
    def deposit(commits: bool) -> None:
        with suppress(LookupError), jobs.store.transaction() as tx:
            rota.current_job().ack(tx=tx)
            if not commits:
                raise LookupError

    result = app.task(lambda: [deposit(False), deposit(True)], name="caller", keep_done=60).enqueue()
    app.drain()

    assert result.record().state == "done"


def test_called_acks_succeed_after_the_jobs_own(shop: Any, run_jobs: Any) -> None:
    shop.app.task(lambda: shop.ack() or shop.serve_all(), name="caller").enqueue()
    run_jobs()

    assert shop.acks == [True] * 4


@pytest.mark.long
def test_a_second_called_ack_in_a_child_process(tmp_path: Path) -> None:
    main = "if __name__ == '__main__':\n    job = serve_in_child.enqueue()\n    app.run(burst=True)\n"
    process = run_script(tmp_path, SHOP + main + "    print(job.record().state)")

    assert process.stdout == "dead\n"


@pytest.mark.parametrize("name", ["serve", "aserve"])
def test_an_enqueued_task_acks_its_job(shop: Any, run_jobs: Any, name: str) -> None:
    getattr(shop, name).enqueue()
    run_jobs()

    assert shop.acks == [True]


@pytest.mark.parametrize("place", ["middleware before", "before", "after", "middleware after"])
def test_a_jobs_own_ack_beside_a_call_succeeds(shop: Any, run_jobs: Any, place: str) -> None:
    def reach(current: str) -> None:
        if current == place:
            shop.ack()

    @shop.app.around
    def middleware() -> Iterator[None]:
        reach("middleware before")
        yield
        reach("middleware after")

    @shop.app.task
    def read_id() -> int:
        return rota.current_job().id

    @shop.app.task
    def caller() -> None:
        reach("before")
        read_id()
        reach("after")

    caller.enqueue()
    run_jobs()

    assert shop.acks == [True]


def test_a_call_from_a_hook_acks_nothing(shop: Any, run_jobs: Any) -> None:
    shop.app.on_success(lambda job, result: shop.serve())
    shop.app.task(get_pid).enqueue()
    run_jobs()

    assert shop.acks == [False]


def test_a_call_outside_a_job_may_ack_repeatedly(shop: Any) -> None:
    shop.serve_all()
    asyncio.run(shop.aserve_all())

    assert shop.acks == [True] * 6


@pytest.mark.parametrize("name", ["serve", "aserve"])
@pytest.mark.parametrize("eager", [False, True], ids=["drain", "eager"])
@pytest.mark.parametrize("in_job", [False, True], ids=["outside a job", "in a job"])
def test_a_job_that_runs_during_a_call_acks_itself(shop: Any, name: str, eager: bool, in_job: bool) -> None:
    @shop.app.task
    def called() -> None:
        getattr(shop, name).enqueue()
        if not eager:
            shop.app.drain()
        assert shop.acks == [True]

    @shop.app.task
    def caller() -> None:
        called()

    with shop.app.testing(eager=eager):
        (caller.enqueue if in_job else caller)()
        shop.app.drain()

    assert shop.acks == [True]


def test_async_middleware_acks_on_a_called_tasks_event_loop(shop: Any) -> None:
    """Around a sync task, it runs in an asyncio task of its own, whose stack has none of the worker's frames."""

    @shop.app.around
    async def middleware() -> AsyncIterator[None]:
        yield
        shop.ack()

    @shop.app.task
    def called() -> None:
        asyncio.run(shop.app.adrain())

    shop.app.task(get_pid).enqueue()
    called()

    assert shop.acks == [True]


def test_an_ack_can_be_the_first_frame_of_a_greenlet(shop: Any) -> None:
    @shop.app.task
    def hand_over() -> None:
        shop.acks.append(greenlet(rota.current_job().ack).switch())

    hand_over.enqueue()
    shop.app.drain()

    assert shop.acks == [True]

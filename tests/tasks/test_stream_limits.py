"""Full streams, and readers that cannot wait indefinitely. Contract: O1, O3."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import rota
from rota.client import transfer
from rota.client._sync import watching
from support.faults import Faults
from support.wait import WAIT_TIMEOUT
from support.workers import MEMORY, WorkerThread
from tasks.streaming_app import logger
from tasks.test_streaming import Reversed

MIB = 2**20
BOTH_APIS = pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])


@pytest.fixture
def app(url: str) -> Iterator[rota.App]:
    with rota.open(url, codec=Reversed()) as store:
        yield rota.App(store, task_defaults={"keep_done": 600, "backoff": 0})


def entry(size: int) -> str:
    """Return a value that counts as `size` bytes, with its quotes and overhead."""
    return "x" * (size - 18)


def read(result: rota.Result[Any], is_async: bool = False, **options: Any) -> tuple[list[Any], type | None]:
    """Return a stream's values, and the type of the error that has ended it."""
    values: list[Any] = []

    async def collect() -> None:
        async for each in result.astream(**options):
            values.append(each.value)

    try:
        asyncio.run(collect()) if is_async else values.extend(each.value for each in result.stream(**options))
    except (TimeoutError, rota.RotaError) as error:
        return values, type(error)
    return values, None


@pytest.mark.long
@pytest.mark.parametrize(("runs", "excess"), [(1, 1), (2, 0), (2, 1)])
def test_the_limit_is_exact_and_survives_a_copy(app: rota.App, runs: int, excess: int) -> None:
    calls = []

    def talk(sizes: list[int]) -> None:
        calls.append(sizes)
        for size in sizes:
            rota.current_job().emit(entry(size))

    @app.task
    def agent() -> str:
        job = rota.current_job()
        job.step("first", talk, [MIB] * 14)
        if runs == 2 and job.attempts == 1:
            raise ConnectionError
        job.step("second", talk, [MIB, MIB + excess] + [19] * excess)
        return "finished"

    result = agent.enqueue()
    app.drain(raises=False)

    assert (result.get(wait=0), len(calls)) == ("finished", 2)
    with rota.open("memory://", codec=Reversed()) as copy:
        transfer.copy(app.store.session.engine, copy.session.engine)
        copied = rota.App(copy).task(name=agent.name, keep_done=600)(lambda: None).get_result(result.id)
        for values, error in read(result), read(copied, follow=False):
            assert (len(values), error) == ((15, rota.StreamTruncated) if excess else (16, None))


@MEMORY
def test_a_value_that_could_never_fit_cuts_the_stream(app: rota.App) -> None:
    emit = lambda: [rota.current_job().emit(value) for value in ("a", entry(17 * MIB), "b")]  # noqa: E731
    result = app.task(name="agent")(emit).enqueue()
    app.drain()

    assert read(result) == (["a"], rota.StreamTruncated)
    assert read(result, after=next(result.stream()).id) == ([], rota.StreamTruncated)


@MEMORY
def test_a_burst_is_read_in_parts_and_not_for_the_log(app: rota.App) -> None:
    @app.task
    def agent() -> None:
        logger.info("starting")
        for number in range(10):  # Small chunks must not make the reader ask for too many large ones.
            rota.current_job().step(str(number), rota.current_job().emit, number)
        for _ in range(400):
            rota.current_job().emit(entry(10_000))

    faults, result = Faults(app.store), agent.enqueue()
    app.drain()
    sizes: list[int] = []
    engine = app.store.queue().context.engine._queue
    faults.fails["read_output"] = lambda args: sizes.append(len(str(engine.read_output(*args))))

    assert len(app.store.queue().logs(result.id)) == 1
    assert sum(sizes) < MIB
    assert len(read(result)[0]) == 410
    assert max(sizes) < MIB


@MEMORY
@BOTH_APIS
def test_reading_an_unfinished_job(app: rota.App, is_async: bool) -> None:
    @app.task
    def agent() -> None:
        rota.current_job().step("talk", rota.current_job().emit, "a")
        rota.current_job().sleep("pause", 3600)

    result = agent.enqueue()
    assert read(result, is_async, follow=False) == ([], None)
    app.drain()

    assert read(result, is_async, follow=False) == (["a"], None)
    assert read(result, is_async, wait=0.01) == read(result, is_async, wait=0) == (["a"], TimeoutError)


@MEMORY
def test_log_lines_do_not_restart_the_wait(app: rota.App) -> None:
    timed_out = threading.Event()

    @app.task
    def agent() -> None:
        while not timed_out.wait(0.01):
            logger.log(logging.INFO, "thinking")

    result, worker = agent.enqueue(), WorkerThread(app)
    assert read(result, wait=0.3) == ([], TimeoutError)
    timed_out.set()
    worker.stop()


@MEMORY
def test_a_move_does_not_restart_the_wait(app: rota.App, monkeypatch: pytest.MonkeyPatch) -> None:
    result, deadlines = app.task(name="agent")(lambda: None).enqueue(), []

    def move_once(watch: Any, read: Any, deadline: float) -> Any:
        deadlines.append(deadline)
        if len(deadlines) == 1:
            app.store.queue().update([result.id], move_to="vip")
        return read()

    monkeypatch.setattr(watching, "wait_for_output", move_once)

    assert read(result, wait=WAIT_TIMEOUT) == ([], TimeoutError)
    assert deadlines == [deadlines[0]] * 2


@MEMORY
@BOTH_APIS
@pytest.mark.parametrize("operation", ["get", "watch", "read_output"])
@pytest.mark.parametrize(
    ("options", "outlasts"),
    [({}, True), ({"wait": 0}, False), ({"follow": False}, False), ({"follow": False, "wait": WAIT_TIMEOUT}, True)],
)
def test_outages(app: rota.App, operation: str, options: dict[str, Any], outlasts: bool, is_async: bool) -> None:
    faults, agent = Faults(app.store), app.task(name="agent")(lambda: rota.current_job().emit("a"))
    job_id = agent.enqueue().id
    app.drain()
    faults.fail_times(operation, 1, rota.EngineUnavailable("restarting"))

    expected = (["a"], None) if outlasts else ([], rota.EngineUnavailable)
    assert read(agent.get_result(job_id), is_async, **options) == expected


@MEMORY
def test_a_watch_outlasts_an_outage(app: rota.App) -> None:
    faults, agent = Faults(app.store), app.task(name="agent")(lambda: None)
    result = agent.enqueue()
    app.drain()

    for handle in result, agent.get_result(result.id):
        faults.fail_times("get", 1, rota.EngineUnavailable("restarting"))
        assert [record.state for record in handle.watch()] == ["done"]

"""`job.emit`, `result.stream` and job logs. Contract: O1, O3, O4."""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

import rota
from rota.client import transfer
from rota.engines.memory.queue import MemoryQueue
from rota.model.output import TRUNCATED
from rota.testing import ManualClock
from support.faults import Faults
from support.wait import WAIT_TIMEOUT
from support.workers import MEMORY, WorkerThread
from tasks import streaming_app
from tasks.streaming_app import logger


@pytest.fixture
def app(url: str) -> Iterator[rota.App]:
    with rota.open(url, clock=ManualClock()) as store:
        yield rota.App(store, task_defaults={"keep_done": 600, "backoff": 0})


def entries(result: rota.Result[Any]) -> list[tuple[int, Any]]:
    return [(entry.run, entry.value) for entry in result.stream()]


@pytest.mark.parametrize("executor", ["thread", "asyncio", pytest.param("process", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "engine", ["sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgresql", "valkey"))]
)
def test_reconnecting_reader_gets_each_entry_once(url: str, executor: str) -> None:
    with rota.open(url) as store, closing(app := streaming_app.app):
        app.bind(store)
        result, worker = app.by_name(executor).enqueue(10_000), WorkerThread(app)
        received: list[rota.records.StreamEntry] = []
        while page := list(itertools.islice(result.stream(after=received[-1].id if received else None), 777)):
            received += page
        worker.stop()

        assert [entry.value for entry in received] == list(range(10_000))
        (line,) = store.queue().logs(result.id)
        assert line.endswith("INFO tasks.streaming_app: counting to 10000")


def test_entries_arrive_while_the_job_runs(app: rota.App) -> None:
    received = threading.Event()

    @app.task
    def answer() -> None:
        rota.current_job().emit({"token": "a"})
        assert received.wait(WAIT_TIMEOUT)

    async def read() -> list[Any]:
        return [(entry.value, received.set()) async for entry in result.astream()]

    result, worker = answer.enqueue(), WorkerThread(app)
    assert asyncio.run(read()) == [({"token": "a"}, None)]
    worker.stop()


@MEMORY
def test_resuming_reads_no_earlier_chunk(app: rota.App, monkeypatch: pytest.MonkeyPatch) -> None:
    @app.task
    def chunks() -> None:
        job = rota.current_job()
        for number in range(300):
            job.step(str(number), job.emit, number)

    result = chunks.enqueue()
    app.drain()
    *_, before_last, last = result.stream()
    names: list[str] = []
    faults = Faults(app.store)
    faults.fails["read_output"] = lambda arguments: names.extend(arguments[1])

    assert list(app.store.queue().stream(result.id, after=before_last.id)) == [last]
    assert 0 < len(names) <= 10


def test_retry_starts_a_new_run_and_a_dead_job_keeps_its_output(app: rota.App) -> None:
    @app.task(max_attempts=2)
    def answer() -> None:
        job = rota.current_job()
        job.emit(f"attempt {job.attempts}")
        logger.warning("attempt %d", job.attempts)
        raise ConnectionError

    result, received = answer.enqueue(), []
    app.drain(raises=False)

    with pytest.raises(rota.JobDead):
        received.extend((entry.run, entry.value) for entry in result.stream())
    assert received == [(1, "attempt 1"), (2, "attempt 2")]
    assert [line[-9:] for line in app.store.queue().logs(result.id)] == ["attempt 1", "attempt 2"]


def test_finished_steps_do_not_emit_again_and_transactions_keep_their_entries(app: rota.App) -> None:
    @rota.atomic(app.store.transaction)
    def book(tx: rota.Transaction) -> None:
        rota.current_job().emit("booked")

    @app.task
    def flow() -> None:
        job = rota.current_job()
        job.step("first", job.emit, "first")
        job.step("book", book)
        if job.attempts == 1:
            raise ConnectionError
        job.emit("rolled back")
        with app.store.transaction() as tx:
            job.ack(tx=tx)
            tx.rollback()
        job.emit("last")
        with app.store.transaction() as tx:
            job.ack(tx=tx)

    result = flow.enqueue()
    app.drain(raises=False)

    assert entries(result) == [(1, "first"), (1, "booked"), (2, "rolled back"), (2, "last")]


def test_the_entries_of_an_atomic_step_commit_with_it(app: rota.App) -> None:
    """If the worker died before a later flush, the replay would skip the step, and its entries would be lost."""
    with app.testing() as jobs:

        @app.task(keep_done=60)
        def flow() -> None:
            job = rota.current_job()
            job.step("book", rota.atomic(jobs.store.transaction)(lambda tx: job.emit("booked")))
            if job.attempts == 1:
                jobs.clock.advance(3600)

        result = flow.enqueue()
        app.drain()

        assert entries(result) == [(1, "booked")]


def test_cancelling_a_job_ends_its_stream_and_its_appends(app: rota.App) -> None:
    @app.task
    def answer() -> None:
        result.cancel()
        rota.current_job().emit("stale")

    result = answer.enqueue()
    app.drain()

    assert app.store.queue().context.engine.checkpoint_values(result.id, ["~output"]) == [None]
    with pytest.raises(ValueError, match="cancelled"):
        entries(result)


def test_the_logs_limit_counts_every_run(app: rota.App) -> None:
    @app.task(max_attempts=2)
    def flood() -> None:
        job = rota.current_job()
        for _ in range(6):
            logger.info("x" * 60_000)
            logger.info("x" * 60_000)
        if job.attempts == 1:
            raise ConnectionError

    result = flood.enqueue()
    app.drain(raises=False)

    log = app.store.queue().logs(result.id)
    assert log[-1] == TRUNCATED
    assert sum(map(len, log)) <= 2**20


@MEMORY
@pytest.mark.parametrize("emits", [True, False])
def test_only_a_lost_stream_makes_a_job_run_again(app: rota.App, emits: bool) -> None:
    Faults(app.store).fails["save_output"] = lambda arguments: rota.EngineFull("full")

    @app.task
    def answer() -> None:
        rota.current_job().emit(1) if emits else logger.info("line")

    result = answer.enqueue()
    app.drain(raises=False)

    assert (result.record().state, result.record().attempts) == (("pending", 0) if emits else ("done", 1))


@MEMORY
@pytest.mark.parametrize("error", [rota.EngineBusy("locked"), rota.EngineFull("full")], ids=repr)
@pytest.mark.parametrize("acks", [True, False])
def test_log_lines_never_hold_up_a_job(app: rota.App, error: Exception, acks: bool) -> None:
    """Contract: O4."""
    faults, calls = Faults(app.store), list[str]()

    def fail(arguments: object) -> Exception:
        calls.append(threading.current_thread().name)
        return error

    @app.task(max_attempts=1)
    def flow() -> None:
        job = rota.current_job()
        job.emit("stored")
        job.step("first", logger.info, "line")
        faults.fails["save_output"] = fail
        job.step("second", logger.info, "line")
        if acks:
            job.ack()

    result = flow.enqueue()
    app.drain()

    assert result.record().state == "done"
    assert len([name for name in calls if name != "rota-output"]) == 1


@MEMORY
def test_log_lines_do_not_fail_an_atomic_step(app: rota.App, monkeypatch: pytest.MonkeyPatch) -> None:
    """Contract: O4."""
    monkeypatch.setattr(MemoryQueue, "save_output", Mock(side_effect=rota.EngineFull("full")))
    book = rota.atomic(app.store.transaction)(lambda tx: logger.info("line"))
    result = app.task(name="flow")(lambda: rota.current_job().step("book", book)).enqueue()
    app.drain()

    assert result.record().state == "done"


class Reversed:
    def encode(self, value: Any) -> str:
        return json.dumps(value)[::-1]

    def decode(self, text: str) -> Any:
        return json.loads(text[::-1])


def test_output_uses_the_codec_and_survives_a_copy(url: str) -> None:
    with rota.open("memory://", codec=Reversed()) as source, rota.open(url, codec=Reversed()) as target:
        app = rota.App(source)
        job_id = app.task(name="answer", keep_done=600)(lambda: rota.current_job().emit("secret")).enqueue().id
        app.drain()
        transfer.copy(source.session.engine, target.session.engine)

        assert [entry.value for entry in target.queue().stream(job_id)] == ["secret"]
        assert "terces" in target.queue().context.engine.checkpoint_values(job_id, ["~output:0"])[0]
        assert target.workflows() == []
        transfer.copy(target.session.engine, (back := rota.open("memory://", codec=Reversed())).session.engine)
        assert [entry.value for entry in back.queue().stream(job_id)] == ["secret"]


def test_a_codec_may_log() -> None:
    class Uploading(Reversed):
        def encode(self, value: Any) -> Any:
            logger.info("PUT /bucket")
            return super().encode(value)

    with rota.open("memory://", codec=Uploading()) as store:
        app = rota.App(store)
        result = app.task(name="answer", keep_done=600)(lambda: rota.current_job().emit("token")).enqueue()
        app.drain()

        assert entries(result) == [(1, "token")]


@MEMORY
@pytest.mark.parametrize(
    ("value", "keep_done", "message"), [({1}, 600, "emitted value: set .* date, .*UUID"), ("x", 0, "keep_done=")]
)
def test_mistakes_are_explained(app: rota.App, value: Any, keep_done: int, message: str) -> None:
    app.task(name="answer", keep_done=keep_done)(lambda: rota.current_job().emit(value)).enqueue()

    with pytest.raises((rota.PayloadError, rota.Fail), match=message):
        app.drain()


@MEMORY
def test_nothing_is_kept_outside_a_run(app: rota.App) -> None:
    app.on_success(lambda job, result: logger.info("hook"))
    result = app.task(name="quiet")(lambda: logging.getLogger("other").error("no handler")).enqueue()
    rota.current_job().emit("direct call")
    app.drain()

    assert app.store.queue().logs(result.id) == []

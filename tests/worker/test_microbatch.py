"""Micro-batch tasks. Contract: K13."""

from __future__ import annotations

import asyncio
import math
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

import pytest
from pydantic import BaseModel

import rota
from rota.worker import policy
from support.forks import Fork
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, counts, is_empty, logged

DURABLE = ["sqlite", "postgresql", "valkey"]


class Point(BaseModel):
    x: int


REVOKED = threading.Event()


class Ticket(BaseModel):
    number: int

    def model_post_init(self, context: Any) -> None:
        if self.number == 2 and REVOKED.is_set():
            raise ValueError("revoked")


def batched(app: rota.App, style: str, function: Callable[[list[int]], Any], **options: Any) -> Any:
    """Register a function as a sync or async micro-batch task."""

    def call(numbers: list[int]) -> list[int]:
        return function(numbers)

    async def acall(numbers: list[int]) -> list[int]:
        return await asyncio.to_thread(function, numbers)

    return app.microbatch(name="batched", **{"backoff": 0} | options)(call if style == "sync" else acall)


def finish(store: rota.Store) -> list[int]:
    """Wait until the queue is empty, and return the items of its dead letters."""
    until(lambda: is_empty(store.queue()))
    return sorted(job.payload["item"] for job in store.queue().dead_letters(limit=1_000))


def test_each_item_gets_its_own_result(store: rota.Store, running: Any, style: str) -> None:
    app, sizes = rota.App(store), []

    def negate(numbers: list[int]) -> list[Any]:
        sizes.append(len(numbers))
        return [rota.Fail("unlucky") if number == 7 else -number for number in numbers]

    task = batched(app, style, negate, size=20, wait=FOREVER)
    results = app.enqueue_many(task.item(number) for number in range(100))
    running(app)

    assert finish(store) == [7]
    assert sizes == [20] * 5
    assert [result.get(wait=0) for result in results[8:]] == [-number for number in range(8, 100)]


@pytest.mark.parametrize("error", [ConnectionError(), rota.Fail("bad"), LookupError()], ids=repr)
def test_raising_items_are_the_only_dead_letters(store: rota.Store, running: Any, error: Exception) -> None:
    app, bad, seen = rota.App(store), {3, 77, 78}, []
    app.on_dead(lambda job, error: seen.append(error))

    def process(numbers: list[int]) -> list[int]:
        if bad.intersection(numbers):
            raise error
        return numbers

    task = batched(app, "sync", process, size=50, fail_on=LookupError)
    app.enqueue_many(task.item(number) for number in range(150))
    running(app)

    assert finish(store) == sorted(bad)
    until(lambda: seen == [error] * len(bad))


@MEMORY
@pytest.mark.parametrize("max_attempts", [3, math.inf])
def test_retries_after_an_outage_have_the_full_size(store: rota.Store, running: Any, max_attempts: float) -> None:
    app, sizes = rota.App(store), []

    def send(numbers: list[int]) -> list[int]:
        sizes.append(len(numbers))
        if len(sizes) <= 2:
            raise ConnectionError
        return numbers

    task = batched(app, "sync", send, size=50, wait=FOREVER, max_attempts=max_attempts)
    app.enqueue_many(map(task.item, range(50)))
    running(app)

    assert (finish(store), sizes) == ([], [50, 50, 50])


@MEMORY
@pytest.mark.parametrize("max_attempts", [3, math.inf])
def test_third_attempt_is_bisected(store: rota.Store, running: Any, max_attempts: float) -> None:
    app, sizes = rota.App(store), []

    def send(numbers: list[int]) -> list[int]:
        sizes.append(len(numbers))
        if 5 in numbers:
            raise ConnectionError
        return numbers

    task = batched(app, "sync", send, size=16, wait=FOREVER, max_attempts=max_attempts)
    app.enqueue_many(map(task.item, range(16)))
    running(app)

    until(lambda: counts(app).get("acked") == 15 and len(sizes) == 11)
    assert sorted(sizes) == [1, 1, 2, 2, 4, 4, 8, 8, 16, 16, 16]


@MEMORY
def test_sync_middleware_may_block(store: rota.Store, running: Any, style: str) -> None:
    app, pool = rota.App(store), threading.Semaphore(3)

    @app.around
    def connection() -> Iterator[None]:
        with pool:
            yield

    app.enqueue_many(map(batched(app, style, list, size=20, wait=0.01).item, range(20)))
    running(app)

    assert finish(store) == []


@MEMORY
def test_no_retry_runs_beside_a_timed_out_call(store: rota.Store, running: Any) -> None:
    app, release, calls = rota.App(store), threading.Event(), []

    def send(numbers: list[int]) -> list[int]:
        if 0 in numbers:
            calls.append(numbers)
            release.wait(FOREVER)
        return numbers

    # On a busy machine, healthy calls may time out too. They must neither die nor wait for a partner.
    task = batched(app, "sync", send, size=2, wait=0.01, timeout=0.2, max_attempts=math.inf)
    app.enqueue_many(map(task.item, range(8)))
    running(app)
    until(lambda: calls and counts(app).get("acked", 0) >= 6)
    before = len(calls)
    release.set()

    assert (before, finish(store)) == (1, [])


@pytest.mark.long
@pytest.mark.parametrize(("style", "max_attempts"), [("sync", 2), ("async", 3)])
def test_hanging_item_is_the_only_dead_letter(
    store: rota.Store, running: Any, style: str, max_attempts: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(policy, "MAX_OVERRUN", 0.2)
    app, release = rota.App(store), threading.Event()

    def send(numbers: list[int]) -> list[Any]:
        return [release.wait(FOREVER)] if 5 in numbers else numbers

    task = batched(app, style, send, size=30, timeout=1, max_attempts=max_attempts)
    app.enqueue_many(task.item(number) for number in range(90))
    running(app)
    try:
        assert finish(store) == [5]
    finally:
        release.set()
    assert "timed out after 1 s" in str(store.queue().dead_letters()[0].last_error)


@MEMORY
def test_a_first_timeout_on_the_last_attempt_is_isolated(store: rota.Store, running: Any) -> None:
    app, calls = rota.App(store), []

    @app.microbatch(size=4, wait=FOREVER, timeout=0.2, max_attempts=2, backoff=0)
    async def send(numbers: list[int]) -> None:
        calls.append(numbers)
        if len(calls) == 1:
            raise ConnectionError
        if 2 in numbers:
            await asyncio.Event().wait()

    app.enqueue_many(map(send.item, range(4)))
    running(app)

    assert finish(store) == [2]


@MEMORY
@pytest.mark.parametrize("fault", ["raises", "hangs"])
def test_every_call_gets_the_items_as_they_were_enqueued(
    store: rota.Store, running: Any, style: str, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(policy, "MAX_OVERRUN", 0.05)
    app, release, calls = rota.App(store), threading.Event(), []

    def save(rows: list[dict[str, int]]) -> None:
        calls.append(rows)
        for row in rows:
            row["price"] *= 100
        if len(calls) == 1:
            raise ConnectionError
        if len(calls) == 2 and fault == "hangs":
            release.wait(FOREVER)
        elif len(rows) > 1:
            raise ValueError

    async def asave(rows: list[dict[str, int]]) -> None:
        await asyncio.to_thread(save, rows)

    options = {
        "size": 4,
        "wait": FOREVER,
        "max_attempts": 2,
        "backoff": 0,
        "timeout": 0.5 if fault == "hangs" else None,
    }
    task = app.microbatch(name="save", **options)(save if style == "sync" else asave)
    app.enqueue_many([task.item({"price": 3})] * 4)
    running(app)
    try:
        until(lambda: is_empty(store.queue()))
    finally:
        release.set()

    assert [len(rows) for rows in calls].count(1) == 4
    assert {row["price"] for rows in calls for row in rows} == {300}


@MEMORY
def test_an_item_that_cannot_be_decoded_again_fails_alone(store: rota.Store, running: Any) -> None:
    app = rota.App(store)

    @app.microbatch(size=2, wait=FOREVER)
    def redeem(tickets: list[Ticket]) -> None:
        if len(tickets) > 1:
            REVOKED.set()
            raise rota.Fail

    REVOKED.clear()
    app.enqueue_many([redeem.item(Ticket(number=1)), redeem.item(Ticket(number=2))])
    running(app)

    until(lambda: counts(app).get("acked") == 1 and not store.queue().stats().processing)
    assert [job.payload["item"] for job in store.queue().jobs()] == [{"number": 2}]


def crashing_worker(url: str) -> None:
    app = rota.App(url)
    app.queue("default", visibility=3)
    batched(app, "sync", lambda numbers: os.kill(os.getpid(), signal.SIGKILL) if 5 in numbers else numbers, size=20)
    app.run()


@pytest.mark.long
@pytest.mark.parametrize("engine", DURABLE, indirect=True)
def test_crashing_item_is_the_only_dead_letter(store: rota.Store, url: str) -> None:
    store.queue().enqueue_many(rota.JobSpec({"item": number}, name="batched") for number in range(60))
    for _ in range(3):
        worker = Fork(crashing_worker, url)
        worker._process.join(WAIT_TIMEOUT)
        worker.kill()
    worker = Fork(crashing_worker, url)
    try:
        assert finish(store) == [5]
    finally:
        worker.kill()


@MEMORY
def test_too_many_hung_calls_stop_the_worker(store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policy, "MAX_OVERRUN", 0)
    app, release = rota.App(store), threading.Event()
    task = batched(app, "sync", lambda numbers: release.wait(FOREVER), size=1, timeout=0.01, max_attempts=math.inf)
    task.enqueue(1)
    worker = running(app)
    worker.join()
    release.set()

    with pytest.raises(RuntimeError, match="still running after their timeout"):
        worker.stop()


@MEMORY
def test_shutdown_does_not_wait_for_a_batch_to_fill_and_cancelled_jobs_are_left_out(
    store: rota.Store, running: Any, frequent_renewals: None
) -> None:
    app, calls = rota.App(store), []
    task = batched(app, "sync", calls.append, size=10, wait=FOREVER, keep_done=0)
    results = app.enqueue_many(task.item(number) for number in range(3))
    worker = running(app, grace=FOREVER)
    until(lambda: app.health().queues[0].running == 3)
    results[1].cancel()
    until(lambda: app.health().queues[0].running == 2)

    worker.stop()

    assert calls == [[0, 2]]
    assert is_empty(store.queue())


@MEMORY
def test_urgent_shutdown_cancels_the_call_and_releases_its_jobs(store: rota.Store, running: Any) -> None:
    app, started = rota.App(store), threading.Event()

    @app.microbatch(size=2, wait=FOREVER)
    async def wait(numbers: list[int]) -> None:
        started.set()
        await asyncio.sleep(FOREVER)

    app.enqueue_many(map(wait.item, range(2)))
    worker = running(app)
    started.wait(WAIT_TIMEOUT)
    worker.stop(now=True)

    assert [(job.state, job.attempts) for job in store.queue().jobs()] == [("pending", 0)] * 2


@MEMORY
def test_calls_are_limited_and_see_resources_but_no_job(store: rota.Store, running: Any, style: str) -> None:
    app, tenant, barrier = rota.App(store), ContextVar("tenant", default=None), threading.Barrier(2)
    active, seen = [], set()

    @app.resource
    def model() -> Iterator[str]:
        yield "model"

    @app.around
    def set_tenant() -> Iterator[None]:
        tenant.set(rota.current_job().id)
        yield

    def observe(numbers: list[int]) -> list[int]:
        active.append(1)
        barrier.wait(WAIT_TIMEOUT)
        seen.add((len(active) <= 2, model(), tenant.get(), rota.current_job().id or 0))
        active.pop()
        return numbers

    task = batched(app, style, observe, size=5, max_calls=2, wait=FOREVER)
    app.enqueue_many(task.item(number) for number in range(40))
    running(app)

    assert finish(store) == []
    assert seen == {(True, "model", None, 0)}


@MEMORY
def test_workflow_gathers_items_of_a_typed_batch(store: rota.Store, running: Any) -> None:
    app = rota.App(store)

    @app.microbatch(size=3, wait=FOREVER, queue="points")
    def move(points: list[Point]) -> list[Point | Exception]:
        return [Point(x=point.x + 1) for point in points]

    @app.task
    def move_all() -> list[Point]:
        return rota.current_job().gather("move", [move.item(Point(x=x)) for x in range(3)])

    running(app)

    assert move_all.enqueue().get(wait=WAIT_TIMEOUT) == [Point(x=x) for x in (1, 2, 3)]
    with pytest.raises(TypeError, match="item"):
        move.enqueue([Point(x=1)])


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda numbers: numbers * 2, "2 results for 1 items"),
        (lambda numbers: "a", "must return None or a list"),
        (lambda numbers: rota.current_job().step("a", int), "has no steps"),
        (lambda numbers: rota.current_job().ack(tx=object()), "has no steps, ack"),
    ],
)
def test_mistakes_in_a_call_are_explained(function: Any, message: str) -> None:
    app = rota.App()
    task = batched(app, "sync", function, size=10, wait=FOREVER)
    with app.testing():
        task.enqueue(1)
        with pytest.raises(Exception, match=message):
            app.drain()


def test_drain_and_direct_calls_pass_one_item(style: str) -> None:
    app = rota.App()
    task = batched(app, style, lambda numbers: [len(numbers)] * len(numbers), size=10, wait=FOREVER)
    with app.testing():
        results = app.enqueue_many(map(task.item, range(3)))
        app.drain()
        assert [result.get(wait=0) for result in results] == [1, 1, 1]
    assert (task(5) if style == "sync" else asyncio.run(task(5))) == 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"size": 0}, "size"),
        ({"wait": -1}, "wait"),
        ({"max_calls": 0}, "max_calls"),
        ({"max_attempts": 1}, "use 2 or more"),
        ({"processes": True}, "start more workers"),
    ],
)
def test_invalid_options_are_refused_at_definition(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        batched(rota.App(), "sync", list, **{"size": 10} | options)


@MEMORY
def test_too_few_slots_are_reported(store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture) -> None:
    app = rota.App(store)
    batched(app, "sync", list, size=100)
    running(app, concurrency=10)

    assert "raise the concurrency to 200" in until(lambda: logged(caplog, "microbatch_concurrency"))[0].hint

"""`job.step_options`. Contract: F20."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest
from asgiref.sync import sync_to_async

import rota
from rota import current_job
from rota.testing import ManualClock
from support.wait import FOREVER
from support.workers import MEMORY
from support.workflows import STEP_KINDS


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_800_000_000)


@pytest.fixture
def app(url: str, clock: ManualClock) -> Iterator[rota.App]:
    with rota.open(url, clock=clock) as store:
        yield rota.App(store, task_defaults={"keep_done": 86_400, "backoff": 0})


def run(app: rota.App, clock: ManualClock, rounds: int = 1, seconds: float = 10) -> None:
    for _ in range(rounds):
        app.drain(raises=False)
        clock.advance(seconds)


def start(app: rota.App, kind: str, function: Any, options: dict[str, Any], **task_options: Any) -> rota.Result[Any]:
    """Enqueue a workflow with one step, which returns the type of that step's failure."""

    def flow() -> str | None:
        try:
            with current_job().step_options(**options):
                STEP_KINDS[kind]("call", function)
        except rota.StepFailed as error:
            return error.error_type
        return None

    return app.task(**task_options)(flow).enqueue()


@MEMORY
@pytest.mark.parametrize("kind", STEP_KINDS)
@pytest.mark.parametrize("task_attempts", [1, 2, 9])
@pytest.mark.parametrize(("error", "times"), [(ConnectionError, [0, 10, 30, 60]), (KeyError, [0])])
def test_own_attempts_backoff_and_fail_on(
    app: rota.App, clock: ManualClock, kind: str, task_attempts: int, error: type[Exception], times: list[int]
) -> None:
    calls, begin = [], clock.now()

    def fail() -> None:
        calls.append(clock.now() - begin)
        raise error

    options = {"max_attempts": 4, "backoff": lambda attempt, error: 10 * attempt, "fail_on": KeyError}
    result = start(app, kind, fail, options, max_attempts=task_attempts)
    run(app, clock, 8)

    assert (result.get(wait=0), calls) == (error.__name__, times)


@MEMORY
@pytest.mark.parametrize(("make", "attempts"), [(partial(rota.Snooze, 5), 1), (partial(rota.Retry, delay=5), 2)])
def test_a_request_is_no_failure(app: rota.App, clock: ManualClock, make: Any, attempts: int) -> None:
    requests = [make()]

    def ask() -> None:
        if requests:
            raise requests.pop()

    result = start(app, "step", ask, {"fail_on": Exception, "max_attempts": attempts})
    run(app, clock, 2)

    assert result.get(wait=0) is None


@MEMORY
@pytest.mark.parametrize(("busy_at", "outcome"), [("begin", None), ("commit", "WorkerLost")])
def test_a_busy_store_uses_an_attempt_only_after_the_call(
    app: rota.App, clock: ManualClock, busy_at: str, outcome: str | None
) -> None:
    faults, calls = [busy_at], []

    def fail_once(at: str) -> None:
        if at in faults:
            raise rota.EngineBusy(faults.pop())

    @contextmanager
    def begin() -> Iterator[rota.Transaction]:
        fail_once("begin")
        with app.store.transaction() as tx:
            yield tx
            fail_once("commit")

    @rota.atomic(begin)
    def pay(tx: rota.Transaction) -> None:
        calls.append(None)

    @app.task
    def checkout() -> str | None:
        try:
            with current_job().step_options(max_attempts=1):
                current_job().step("pay", pay)
        except rota.StepFailed as error:
            return error.error_type
        return None

    result = checkout.enqueue()
    run(app, clock, 2, 100)

    assert (result.get(wait=0), len(calls)) == (outcome, 1)


@pytest.mark.parametrize("action", ["redrive", "repair", "cancel"])
def test_only_an_operator_repeats_a_call_after_a_crash(app: rota.App, clock: ManualClock, action: str) -> None:
    """Later runs lack the option, like an older release of the app."""
    calls: list[None] = []

    def pay() -> None:
        calls.append(None)
        clock.advance(3600)  # The lease expires.

    @app.task(max_attempts=9)
    def checkout() -> None:
        job = current_job()
        with job.shield(), job.step_options(max_attempts=None if calls else 1):
            job.step("reserve", lambda: clock.advance(1))
            job.step("pay", pay)

    result, queue = checkout.enqueue(), app.store.queue()
    run(app, clock)
    assert (result.record().state, len(calls)) == ("dead", 1)

    if action == "cancel":
        result.cancel()
    else:
        queue.redrive([result.id], **({"step": "pay", "value": None} if action == "repair" else {}))
    (count,) = queue.context.engine.checkpoint_values(result.id, ["attempts:step:pay"])
    assert count == f'["first", {int(action == "cancel")}, 1]'
    run(app, clock)

    expected = {"redrive": ("dead", 2), "repair": ("done", 1), "cancel": ("dead", 1)}[action]
    assert (result.record().state, len(calls)) == expected


def test_a_redrive_does_not_reorder_counted_steps(app: rota.App, clock: ManualClock) -> None:
    calls = []

    def call(name: str) -> None:
        clock.advance(1)
        calls.append(name)
        if name == "ship":
            raise rota.Fail

    @app.task
    def order() -> None:
        with current_job().step_options(max_attempts=1):
            current_job().step("charge", call, "charge")
        for name in "label", "ship":
            current_job().step(name, call, name)

    result = order.enqueue()
    for options in {}, {"from_step": "label"}, {}:
        run(app, clock)
        app.store.queue().redrive([result.id], **options)

    assert calls == ["charge", "label", "ship", "ship", "label", "ship"]


@MEMORY
def test_each_round_of_a_loop_has_its_own_attempts(app: rota.App, clock: ManualClock) -> None:
    script = iter([OSError, 1, OSError, 1, OSError, 2, OSError, None])

    def poll(cursor: int) -> Any:
        if (outcome := next(script)) is OSError:
            raise OSError
        return outcome

    @app.task
    def flow() -> None:
        with current_job().step_options(max_attempts=2):
            current_job().loop("poll", poll, 0)

    result = flow.enqueue()
    run(app, clock)

    assert result.record().state == "done"


@MEMORY
def test_parallel_steps_are_counted_separately_and_blocks_nest(app: rota.App, clock: ManualClock) -> None:
    calls = []

    async def call(error: type[Exception]) -> None:
        calls.append(error)
        await asyncio.sleep(FOREVER if error is TimeoutError else 0)
        raise error

    @app.task
    async def flow() -> list[str]:
        job, errors = current_job(), (KeyError, ValueError, OSError, TimeoutError)
        steps = {error.__name__: partial(call, error) for error in errors}
        with job.step_options(max_attempts=4, fail_on=KeyError), job.step_options(timeout=0.02, fail_on=ValueError):
            return [failure.error_type for failure in await job.aparallel(steps, errors="return")]

    result = flow.enqueue()
    run(app, clock)

    assert result.get(wait=0) == ["KeyError", "ValueError", "OSError", "TimeoutError"]
    assert (calls.count(OSError), calls.count(TimeoutError)) == (4, 4)


@MEMORY
@pytest.mark.parametrize("in_thread", [asyncio.to_thread, lambda function: sync_to_async(function)()])
def test_a_timed_out_steps_thread_does_not_overtake_its_compensation(app: rota.App, in_thread: Any) -> None:
    effects = []

    async def charge() -> None:
        await in_thread(lambda: (time.sleep(0.3), effects.append("charge")))

    async def refund() -> None:
        effects.append("refund")

    @app.task
    async def flow() -> str | None:
        try:
            with current_job().step_options(timeout=0.1, max_attempts=1):
                await current_job().astep("charge", charge)
        except rota.StepFailed as error:
            await current_job().astep("refund", refund)
            return error.message
        return None

    result = flow.enqueue()
    app.drain()

    assert result.get(wait=0) == "the step timed out after 0.1 s"
    assert effects in (["charge", "refund"], ["refund"])  # On a busy machine, the thread may not have started.


def test_a_timed_out_atomic_step_is_rolled_back(app: rota.App) -> None:
    @rota.atomic(app.store.as_async().transaction)
    async def send(tx: Any) -> None:
        await app.store.as_async().queue("mail").enqueue("receipt", tx=tx)
        await asyncio.sleep(FOREVER)

    @app.task
    async def flow() -> None:
        with current_job().step_options(timeout=0.1, max_attempts=1):
            await current_job().astep("send", send)

    result = flow.enqueue()
    app.drain(raises=False)

    assert "timed out after 0.1 s" in result.record().last_error
    assert app.store.queue("mail").stats().pending == 0


@MEMORY
def test_a_block_does_not_cover_another_asyncio_task(app: rota.App) -> None:
    @app.task
    async def flow() -> None:
        async def hold() -> None:
            with current_job().step_options(timeout=0.001):
                await asyncio.sleep(FOREVER)

        other = asyncio.create_task(hold())
        await asyncio.sleep(0)
        await current_job().astep("slow", asyncio.sleep, 0.02)
        other.cancel()

    flow.enqueue()
    assert app.drain() == 1
    assert not app.store.queue().jobs("pending")


@MEMORY
@pytest.mark.parametrize(
    ("place", "options", "message"),
    [
        ("task", {"timeout": 1}, "a thread cannot be stopped"),
        ("task", {"max_attempts": 0}, "max_attempts"),
        ("task", {"spend": 5}, "spend must be a dict"),
        ("task", {"spend": {"tokens": -1}}, "the amount for 'tokens'"),
        ("task", {"spend": {"tokens": 1}}, "there is no limit 'tokens'"),
        ("thread", {"max_attempts": 1}, "in another thread"),
        ("step", {"max_attempts": 1}, "no effect inside step 'outer'"),
    ],
)
def test_mistakes_are_refused_before_the_call(app: rota.App, place: str, options: dict[str, Any], message: str) -> None:
    calls: list[int] = []

    def block() -> None:
        step = partial(current_job().step, "call", calls.append, 1)
        with current_job().step_options(**options), ThreadPoolExecutor() as pool:
            pool.submit(step).result() if place == "thread" else step()

    result = app.task(name="flow")(lambda: current_job().step("outer", block) if place == "step" else block()).enqueue()
    app.drain(raises=False)

    assert (result.record().state, calls) == ("dead", [])
    assert message in result.record().last_error


# Quotas


def waits_for(app: rota.App, result: rota.Result[Any]) -> str | None:
    return app.store.queue().explain(result.id).quota


def test_a_snooze_after_the_wait_is_not_blamed_on_the_quota(app: rota.App, clock: ManualClock) -> None:
    app.store.set_limit("tokens", rate="1/m burst 1")

    def throttled() -> None:
        raise rota.Snooze(600)

    @app.task
    def ask() -> None:
        with rota.current_job().step_options(spend={"tokens": 2}):
            rota.current_job().step("first", lambda: None)
            rota.current_job().step("second", throttled)

    result = ask.enqueue()
    app.drain()
    assert waits_for(app, result) == "tokens"
    clock.advance(120)

    assert (app.drain(), waits_for(app, result)) == (1, None)


def test_a_tenants_debt_delays_only_its_own_jobs(app: rota.App, clock: ManualClock) -> None:
    app.store.set_limit("free", rate="1000/m burst 1")
    app.store.set_limit("paid", rate="1000000/m burst 1000000")
    calls = []

    def ask(used: int) -> None:
        calls.append(current_job().group)
        current_job().spend(current_job().group, used - 1000, wait=False)

    @app.task(max_attempts=1)
    def agent(used: int = 1000) -> None:
        job = current_job()
        try:
            with job.step_options(spend={job.group: 1000}):
                job.step("ask", ask, used)
        except rota.Cancelled:
            job.step("clean up", calls.append, "cleanup")
            raise

    _, waiting, cancelled = (agent.using(group="free").enqueue(3000) for _ in range(3))
    agent.using(group="paid").enqueue()
    app.drain()
    assert (sorted(calls), waits_for(app, waiting), waiting.record().attempts) == (["free", "paid"], "free", 0)

    cancelled.cancel()
    run(app, clock, seconds=179)
    run(app, clock, seconds=1)
    assert calls[2:] == ["cleanup"]
    app.drain()
    assert calls[2:] == ["cleanup", "free"]


@MEMORY
@pytest.mark.parametrize("order", [1, -1])
def test_all_limits_are_charged_or_none_and_a_new_rate_applies_within_the_hour(
    app: rota.App, clock: ManualClock, order: int
) -> None:
    engine = app.store.queue().context.engine
    for name in "shared", "tenant":
        app.store.set_limit(name, rate="1/d")
    engine.spend("tenant", 10, False, False)

    result = start(app, "step", lambda: None, {"spend": dict([("shared", 5), ("tenant", 5)][::order])})
    app.drain()
    assert (waits_for(app, result), engine.spend("shared", 0, False, True)) == ("tenant", 0)

    app.store.set_limit("tenant", rate="10/s")
    clock.advance(3599.999999)
    assert app.drain() == 0
    clock.advance(0.000001)
    assert app.drain() == 1
    assert result.record().state == "done"


@MEMORY
@pytest.mark.parametrize("fails", [False, True])
def test_a_parallel_step_waits_but_its_siblings_error_counts(app: rota.App, fails: bool) -> None:
    app.store.set_limit("tokens", rate="1/m")
    calls = []

    def ask() -> None:
        calls.append(None)
        if fails:
            raise ConnectionError

    @app.task
    def flow() -> None:
        with current_job().step_options(spend={"tokens": 10}):
            current_job().parallel({"a": ask, "b": ask, "c": ask}, limit=1)

    result = flow.enqueue()
    app.drain(raises=False)

    expected = (1, None) if fails else (0, "tokens")
    assert (len(calls), result.record().attempts, waits_for(app, result)) == (1, *expected)

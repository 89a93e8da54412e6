"""Sleeps and signals."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from functools import partial, wraps
from typing import Any

import pytest

import rota
from rota import current_job
from support.workers import logged

DUE = rota.Signal("due", date)
DAY = date(2030, 1, 2)
MEMORY = pytest.mark.parametrize("engine", ["memory"], indirect=True)


@pytest.fixture(params=["sync", "async"])
def review(app: rota.App, request: pytest.FixtureRequest) -> Any:
    """A task with one attempt, which waits three days for a signal and then sleeps for an hour."""

    def review() -> date | None:
        day = current_job().receive(DUE, timeout=timedelta(days=3))
        current_job().sleep("embargo", 3600)
        return day

    async def areview() -> date | None:
        day = await current_job().areceive(DUE, timeout=timedelta(days=3))
        await current_job().asleep("embargo", 3600)
        return day

    return app.task(max_attempts=1)(review if request.param == "sync" else areview)


@pytest.mark.parametrize("is_early", [True, False])
def test_the_first_signal_is_received(app: rota.App, jobs: Any, review: Any, is_early: bool) -> None:
    """Contract: F6, F7."""
    result = review.enqueue()
    assert is_early or app.drain() == 1

    assert asyncio.run(result.asend(DUE, DAY))
    assert not result.send(DUE, date.max)
    app.drain()
    jobs.clock.advance(3600)
    app.drain()

    assert result.get(0) == DAY


def test_a_timeout_is_final_and_run_now_does_not_move_it(app: rota.App, jobs: Any, review: Any) -> None:
    """Contract: F6, F7."""
    result, deadline = review.enqueue(), jobs.clock.now() + 3 * 86400
    app.drain()
    jobs.clock.advance(timedelta(days=1))
    jobs.store.queue("default").run_now(result.id)
    assert app.drain() == 1
    assert result.record().run_at == deadline

    jobs.clock.set(deadline)
    app.drain()
    assert not result.send(DUE, DAY)
    jobs.clock.advance(3600)
    app.drain()

    assert result.get(0) is None


def test_a_signal_that_beats_the_stored_timeout_wins(app: rota.App, jobs: Any) -> None:
    """Contract: F7."""

    @app.task
    def flow() -> date | None:
        assert current_job().step("send", result.send, DUE, DAY)
        return current_job().receive(DUE, timeout=0)

    result = flow.enqueue()

    assert (app.drain(), result.get(0)) == (1, DAY)


def test_a_signal_of_the_wrong_type_is_refused(jobs: Any, review: Any) -> None:
    """Contract: F7."""
    result = review.enqueue()
    with pytest.raises(TypeError, match="signal 'due'"):
        result.send(DUE, 5)
    with pytest.raises(TypeError, match=r"must be a rota\.Signal"):
        result.send("due", DAY)
    assert result.send(DUE, DAY)


def test_a_wait_unwinds_middleware_and_fires_no_hooks(app: rota.App, jobs: Any, review: Any) -> None:
    """Contract: F6."""
    events = []
    for register in (app.on_success, app.on_retry, app.on_dead):
        register(lambda job, value: events.append("hook"))

    @app.around
    def middleware() -> Iterator[None]:
        try:
            yield
        except Exception:
            events.append("error")
        finally:
            events.append(result.record().state)

    result = review.enqueue()
    app.drain()

    assert events == ["processing"]
    assert (result.record().state, result.record().attempts) == ("pending", 0)


@pytest.mark.parametrize("then", ["return", "step", "ack", "error"])
def test_a_swallowed_wait_still_suspends(app: rota.App, jobs: Any, then: str, caplog: pytest.LogCaptureFixture) -> None:
    """Contract: F6."""

    @app.task
    def flow() -> None:
        job = current_job()
        with suppress(BaseException):
            job.sleep("rest", 60)
        {"return": int, "step": partial(job.step, "a", pytest.fail), "ack": job.ack, "error": [].pop}[then]()

    result = flow.enqueue()
    app.drain(raises=False)

    assert (result.record().run_at, result.record().attempts) == (jobs.clock.now() + 60, 0)
    assert bool(logged(caplog, "error_during_suspension")) is (then == "error")


@pytest.mark.parametrize(
    ("option", "started"), [({"max_running": 1}, 2), ({"max_running_per_group": 1}, 2), ({"ordered": True}, 1)], ids=str
)
def test_a_wait_blocks_only_an_ordered_group(app: rota.App, jobs: Any, review: Any, option: Any, started: int) -> None:
    """Contract: F10."""
    app.queue("default", **option)
    app.enqueue_many([review.using(group="a").item()] * 2)

    assert app.drain() == started


def test_resuming_counts_against_the_rate_limit(app: rota.App, jobs: Any, review: Any) -> None:
    """Contract: F10."""
    app.queue("default", rate="1/m")
    result = review.enqueue()
    app.drain()
    result.send(DUE, DAY)

    assert app.drain() == 0
    jobs.clock.advance(60)
    assert app.drain() == 1


def test_expires_bounds_the_whole_workflow(app: rota.App, jobs: Any, review: Any) -> None:
    """Contract: F11."""
    result = review.using(expires=60).enqueue()
    app.drain()
    jobs.clock.advance(60)
    app.drain()

    assert result.record().reason == "expired"


def test_operators_see_and_end_waits(app: rota.App, jobs: Any, review: Any) -> None:
    """Contract: F14."""
    queue, result = jobs.store.queue("default"), review.enqueue()
    app.drain()
    explanation = queue.explain(result.id)
    assert (explanation.reason, explanation.until) == (
        "it is waiting for the signal 'due'",
        jobs.clock.now() + 3 * 86400,
    )
    assert not queue.end_wait(result.id, "embargo")

    assert queue.end_wait(result.id, "due")
    app.drain()
    assert queue.explain(result.id).reason == "it is sleeping at 'embargo'"
    assert [(step.name, step.state) for step in queue.steps(result.id)] == [
        ("due", "timed out"),
        ("embargo", "waiting"),
    ]

    assert queue.end_wait(result.id, "embargo")
    app.drain()
    assert result.get(0) is None


def test_an_async_task_can_wait_under_a_plain_decorator(app: rota.App, jobs: Any) -> None:
    """Contract: F6."""

    async def flow() -> date | None:
        return await current_job().areceive(DUE, timeout=60)

    result = app.task(wraps(flow)(lambda: flow())).enqueue()
    app.drain()
    result.send(DUE, DAY)
    app.drain()

    assert result.get(0) == DAY


@MEMORY
@pytest.mark.parametrize("weeks", range(4))
def test_a_signal_stays_open_between_reminders(app: rota.App, jobs: Any, weeks: int, caplog: Any) -> None:
    """Contract: F7, F14."""
    reminders: list[int] = []
    caplog.set_level("INFO")

    @app.task
    def collect() -> date | None:
        job = current_job()
        for week in range(3):
            if job.sleep(f"week {week}", timedelta(days=7), until=DUE):
                break
            job.step(f"remind {week}", reminders.append, week)
        return job.receive(DUE, timeout=0)

    result = collect.enqueue()
    app.drain()
    for _ in range(weeks):
        jobs.clock.advance(timedelta(days=7))
        app.drain()
    assert result.send(DUE, DAY) is (weeks < 3)
    app.drain()

    assert (result.get(0), reminders) == (DAY if weeks < 3 else None, list(range(weeks)))
    assert "waits_for='sleep:week 0' until=signal:due" in caplog.text
    assert not logged(caplog, "signal_not_received")


@MEMORY
@pytest.mark.parametrize("change", ["closed", "removed"])
def test_a_signal_that_no_longer_counts_does_not_wake_a_sleep(app: rota.App, jobs: Any, change: str) -> None:
    """Contract: F4, F7."""
    until: Any = DUE

    @app.task
    def flow() -> bool:
        if change == "closed":
            current_job().receive(DUE, timeout=0)
        return current_job().sleep("rest", 60, until=until)

    result = flow.enqueue()
    if change == "removed":
        app.drain()
        until = None
        result.send(DUE, DAY)

    assert [app.drain_one(), app.drain_one()] == [True, False]
    jobs.clock.advance(60)
    app.drain()
    assert result.get(0) is False


@MEMORY
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("ending", ["return", "fail", "cancel", "receive", "sleep"])
def test_an_unseen_signal_is_logged(app: rota.App, jobs: Any, ending: str, is_async: bool, caplog: Any) -> None:
    """Contract: F7."""

    def flow() -> None:
        job = current_job()
        job.sleep("rest", 0, until=DUE)
        result.send(DUE, DAY)
        match ending:
            case "fail":
                raise rota.Fail
            case "cancel":
                result.cancel()
                job.step("next", int)
            case "receive":
                job.receive(DUE, timeout=0)
            case "sleep":
                job.sleep("again", 60, until=DUE)

    async def aflow() -> None:
        await asyncio.to_thread(flow)

    result = app.task(aflow if is_async else flow).enqueue()
    app.drain(raises=False)

    unseen = [record.step for record in logged(caplog, "signal_not_received")]
    assert unseen == ([] if ending in ("receive", "sleep") else ["due"])


@MEMORY
@pytest.mark.parametrize("parameter", ["duration", "until"])
def test_following_the_advice_for_a_datetime_wakes_at_that_time(app: rota.App, jobs: Any, parameter: str) -> None:
    def now() -> datetime:
        return datetime.fromtimestamp(jobs.store.now(), UTC)

    when, is_fixed = now() + timedelta(hours=1), False
    mistake: dict[str, Any] = {"duration": 60, parameter: when.replace(tzinfo=None)}

    @app.task
    def launch() -> datetime:
        if is_fixed:
            current_job().sleep("embargo", when)
        else:
            current_job().sleep("embargo", **mistake)
        return now()

    result = launch.enqueue()
    app.drain(raises=False)
    assert {"duration": "make it aware", "until": "write sleep(name, when)"}[parameter] in result.record().last_error

    is_fixed = True
    jobs.store.queue().redrive([result.id])
    for _ in range(3):
        app.drain()
        jobs.clock.advance(1800)

    assert result.get(0) == when


@MEMORY
@pytest.mark.parametrize("ending", ["open", "timed out", "cancelled"])
def test_a_signal_that_was_not_sent_is_not_logged(app: rota.App, jobs: Any, ending: str, caplog: Any) -> None:
    """Contract: F7."""

    @app.task
    def flow() -> None:
        job = current_job()
        job.sleep("rest", 0, until=DUE)
        if ending == "cancelled":
            result.cancel()
        if ending != "open" and job.attempts == 1:
            job.receive(DUE, timeout=0)
            raise rota.Retry(delay=0)

    result = flow.enqueue()
    app.drain()

    assert (result.record(), logged(caplog, "signal_not_received")) == (None, [])

"""Errors that a task raises together, as in an `asyncio.TaskGroup`. Contract: K19.

The differential test covers groups of equal errors in every executor.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

import pytest

import rota
from support.workers import logged

BACKOFF = 100
DAY = 86_400


class End(NamedTuple):
    """What a job's first run has led to. Times are in seconds."""

    state: str
    attempts: int
    delay: float | None = None
    pause: tuple[str, float] | None = None


def run_once(error: Exception, *, place: str = "task", **options: Any) -> End:
    app = rota.App()

    def fail(error: Exception = error) -> None:
        raise error

    @app.task(**{"backoff": lambda attempt, error: BACKOFF} | options)
    def collect() -> None:
        match place:
            case "task":
                fail()
            case "step":
                rota.current_job().step("collect", fail)
            case "parallel step":
                rota.current_job().parallel({"collect": fail})
            case "a step for each member":
                steps = {f"step {number}": partial(fail, member) for number, member in enumerate(error.exceptions)}
                rota.current_job().parallel(steps, limit=1)

    with app.testing() as jobs:
        result = collect.using(group="ada").enqueue()
        assert app.drain_one(raises=False)
        job, queue, now = result.record(), jobs.store.queue(), jobs.clock.now()
        paused = [("queue", queue.stats()), *(("group", group) for group in queue.groups())]
        pause = next(((scope, round(each.until - now, 3)) for scope, each in paused if each.paused), None)
    return End(job.state, job.attempts, None if job.state == "dead" else round(job.run_at - now, 3), pause)


def group(*errors: Exception) -> ExceptionGroup[Exception]:
    return ExceptionGroup("several", errors)


FILTERS = {"retry_on": OSError, "fail_on": PermissionError}
DEAD = End("dead", 1)
# Errors, and how each ends a job by itself.
MEMBERS: dict[Callable[[], Exception], End] = {
    ConnectionError: End("pending", 1, BACKOFF),
    PermissionError: DEAD,
    KeyError: DEAD,
    lambda: rota.Fail("closed"): DEAD,
    lambda: rota.Retry(delay=50): End("pending", 1, 50),
    lambda: rota.Retry(delay=500, pause="group"): End("pending", 1, 500, ("group", 500)),
    lambda: rota.Snooze(1): End("pending", 0, 1),
    lambda: rota.Snooze(20, pause="queue"): End("pending", 0, 20, ("queue", 20)),
    lambda: rota.Snooze(900, pause="group"): End("pending", 0, 900, ("group", 900)),
}


def combine(ends: Sequence[End]) -> End:
    if DEAD in ends:
        return DEAD
    pauses = [end.pause for end in ends if end.pause]
    pause = max(pauses, key=lambda pause: (pause[0] == "queue", pause[1]), default=None)
    return End("pending", max(end.attempts for end in ends), max(end.delay for end in ends), pause)


@pytest.mark.parametrize("place", ["task", "step", "parallel step"])
@pytest.mark.parametrize(
    ("size", "build"),
    [
        pytest.param(1, group, id="one"),
        pytest.param(2, group, id="two"),
        pytest.param(2, lambda *errors: group(*map(group, errors)), id="two groups"),
        pytest.param(3, lambda first, *rest: group(first, group(*rest)), id="nested", marks=pytest.mark.long),
    ],
)
def test_the_most_severe_member_decides_with_the_longest_delay_and_the_widest_pause(
    size: int, build: Callable[..., Exception], place: str
) -> None:
    for members in itertools.product(MEMBERS, repeat=size):
        error = build(*(make() for make in members))

        assert run_once(error, place=place, **FILTERS) == combine([MEMBERS[make] for make in members]), repr(error)


def test_a_short_snooze_does_not_replace_the_default_backoff() -> None:
    assert 500 <= run_once(group(rota.Snooze(1), ConnectionError()), backoff=1000).delay <= 1000


def test_a_pause_without_a_delay_lasts_for_the_backoff_rather_than_a_siblings_delay() -> None:
    end = run_once(group(rota.Snooze(5000), rota.Retry(pause="queue")), backoff=1000)

    assert end.delay == 5000
    assert 500 <= end.pause[1] <= 1000


def test_a_pause_of_zero_does_not_last_for_a_siblings_delay() -> None:
    assert run_once(group(rota.Snooze(5000), rota.Retry(delay=0, pause="queue"))) == End("pending", 1, 5000)


@pytest.mark.parametrize("place", ["task", "step", "parallel step", "a step for each member"])
@pytest.mark.parametrize("scope", ["queue", "group"])
class TestPauseWithoutADelay:
    """Contract: K19, F1."""

    @pytest.mark.parametrize(("delay", "shortest", "longest"), [(DAY, 2.5, 5), (1, 1, 1)])
    def test_after_a_sibling_it_lasts_for_the_default_backoff_but_not_beyond_the_retry(
        self, place: str, scope: str, delay: float, shortest: float, longest: float
    ) -> None:
        end = run_once(group(ValueError(), rota.Retry(pause=scope)), place=place, backoff=lambda attempt, error: delay)

        assert (end.delay, end.pause[0]) == (delay, scope)
        assert shortest <= end.pause[1] <= longest

    def test_as_the_first_member_it_follows_the_retry_function(self, place: str, scope: str) -> None:
        end = run_once(group(rota.Retry(pause=scope), ValueError()), place=place)

        assert end == End("pending", 1, BACKOFF, (scope, BACKOFF))

    def test_with_a_numeric_backoff_it_ends_at_the_retry(self, place: str, scope: str) -> None:
        """If the pause drew its own jitter, it would end early in half of the runs."""
        for _ in range(20):
            end = run_once(group(ValueError(), rota.Retry(pause=scope)), place=place, backoff=1000)

            assert end.pause == (scope, end.delay)


def test_a_last_attempt_pauses_the_queue_as_it_does_with_one_error() -> None:
    first, second = (rota.Retry(delay=60, pause="queue") for _ in range(2))

    assert run_once(group(first, second), max_attempts=1) == End("dead", 1, pause=("queue", 60))
    assert run_once(first, max_attempts=1) == End("dead", 1, pause=("queue", 60))


class RateLimited(rota.Retry):
    def __init__(self, delay: Any, pause: Any = None) -> None:
        self.delay, self.pause = delay, pause


class ImportErrors(ExceptionGroup):
    pass


def test_a_subclass_may_have_a_timedelta_as_its_delay() -> None:
    first, last = (RateLimited(timedelta(minutes=minutes), "queue") for minutes in (1, 2))

    assert run_once(group(first, rota.Retry(delay=90, pause="queue"), last)) == End("pending", 1, 120, ("queue", 120))


@pytest.mark.parametrize("place", ["task", "parallel step"])
@pytest.mark.parametrize("delay", ["120", math.nan])
def test_a_subclass_with_an_invalid_delay_is_retried(delay: Any, place: str) -> None:
    for error in (
        RateLimited(delay),
        group(OSError(), RateLimited(delay)),
        group(OSError(), ImportErrors("", [RateLimited(delay), OSError()])),
    ):
        assert run_once(error, place=place, retry_on=(OSError, ImportErrors)) == End("pending", 1, BACKOFF), repr(error)


def test_the_retry_function_runs_once_for_the_first_member_without_a_delay() -> None:
    errors, asked = [ConnectionError(number) for number in range(50)], []

    end = run_once(
        group(rota.Snooze(1), rota.Retry(delay=2), group(*errors)),
        backoff=lambda attempt, error: asked.append(error) or 7200,
    )

    assert (end, asked) == (End("pending", 1, 7200), errors[:1])


def test_the_retry_function_gets_the_error_behind_a_retry() -> None:
    retry, asked = rota.Retry(), []
    retry.__cause__ = ConnectionError()

    run_once(group(retry, OSError()), backoff=lambda attempt, error: asked.append(error))

    assert asked == [retry.__cause__]


@pytest.mark.parametrize(
    ("options", "error", "state"),
    [
        ({"fail_on": ExceptionGroup}, group(OSError(), OSError()), "dead"),
        ({"fail_on": ImportErrors}, ImportErrors("", [OSError(), OSError()]), "dead"),
        ({"fail_on": ImportErrors}, group(OSError(), ImportErrors("", [OSError(), OSError()])), "dead"),
        ({"fail_on": ImportErrors}, group(OSError(), OSError()), "pending"),
        ({"retry_on": ImportErrors}, ImportErrors("", [KeyError(), rota.Fail("no")]), "pending"),
        ({"retry_on": ImportErrors}, group(KeyError(), KeyError()), "dead"),
        # A filter that matches everything does not name the group.
        ({"fail_on": Exception}, group(rota.Retry(), rota.Retry()), "pending"),
        ({"retry_on": Exception}, group(OSError(), rota.Fail("no")), "dead"),
        ({"fail_on": KeyError}, BaseExceptionGroup("", [KeyError(), SystemExit()]), "pending"),
    ],
)
def test_a_listed_group_is_judged_as_one_error(options: dict[str, Any], error: Exception, state: str) -> None:
    assert run_once(error, **options).state == state


def test_the_retry_function_gets_a_listed_group_whole() -> None:
    error, asked = ImportErrors("", [KeyError(), KeyError()]), []

    run_once(error, retry_on=ImportErrors, backoff=lambda attempt, error: asked.append(error))

    assert asked == [error]


def test_the_stored_error_the_log_and_hooks_get_the_whole_group(
    app: rota.App, caplog: pytest.LogCaptureFixture
) -> None:
    error, hooked = group(ConnectionError("refused"), rota.Fail("closed")), []
    app.on_dead(lambda job, error: hooked.append(error))

    @app.task
    def collect() -> None:
        raise error

    result = collect.enqueue()
    app.drain(raises=False)

    assert "ConnectionError: refused" in result.record().last_error
    assert "Fail: closed" in result.record().last_error
    assert hooked == [log.exc_info[1] for log in logged(caplog, "job_dead")] == [error]


@pytest.mark.parametrize(
    ("errors", "max_attempts", "is_raised"),
    [
        ([rota.Retry(), rota.Snooze(60)], 2, False),
        ([rota.Snooze(60), rota.Snooze(60)], 1, False),
        ([rota.Retry(), rota.Snooze(60)], 1, True),
        ([rota.Retry(), ConnectionError()], 2, True),
    ],
)
def test_drain_raises_a_group_unless_it_only_asks_to_run_again(
    app: rota.App, errors: list[Exception], max_attempts: int, is_raised: bool
) -> None:
    @app.task(max_attempts=max_attempts)
    def collect() -> None:
        raise group(*errors)

    collect.enqueue()
    if is_raised:
        with pytest.raises(ExceptionGroup):
            app.drain()
    else:
        assert app.drain() == 1


@pytest.mark.parametrize("in_step", [False, True])
@pytest.mark.parametrize("members", [1, 2])
@pytest.mark.parametrize(("error", "state"), [(rota.Retry, "pending"), (rota.Fail, "dead"), (OSError, "pending")])
def test_a_task_can_raise_a_member_of_the_group_that_it_is_handling(
    app: rota.App, error: type[Exception], state: str, members: int, in_step: bool
) -> None:
    """The member's context is then the group that holds it."""

    async def fail() -> None:
        raise error

    async def unwrap() -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(members):
                    tasks.create_task(fail())
        except ExceptionGroup as errors:
            raise errors.exceptions[0]  # noqa: B904

    @app.task
    async def collect() -> None:
        await (rota.current_job().astep("collect", unwrap) if in_step else unwrap())

    result = collect.enqueue()
    app.drain(raises=False)

    assert (result.record().state, result.record().attempts) == (state, 1)
    assert "RecursionError" not in result.record().last_error

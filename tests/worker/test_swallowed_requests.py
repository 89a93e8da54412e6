"""A `Retry`, `Snooze` or `Fail` that a catch-all swallows is still carried out. Contract: K23."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

import rota
from rota.utils import except_clauses
from support.wait import FOREVER
from support.workers import MEMORY, as_style

pytestmark = MEMORY


@pytest.fixture
def app(store: rota.Store) -> rota.App:
    return rota.App(store, task_defaults={"keep_done": FOREVER, "backoff": 0})


class BadRow(rota.Fail):
    pass


Work = Callable[[], None]


def catch_all(work: Work) -> None:
    try:
        work()
    except Exception:
        pass


def bare_except(work: Work) -> None:
    try:
        work()
    except:  # noqa: E722
        pass


def suppress_all(work: Work) -> None:
    with suppress(Exception):
        work()


def catch_all_after_another_class(work: Work) -> None:
    try:
        work()
    except rota.StepFailed:
        pass
    except Exception:
        pass


def catch_all_inside_a_named_clause(work: Work) -> None:
    try:
        try:
            work()
        except Exception:
            pass
    except (rota.Retry, rota.Snooze, rota.Fail):
        pass


def catch_all_around_a_reraise(work: Work) -> None:
    try:
        try:
            work()
        except (rota.Retry, rota.Snooze, rota.Fail):
            raise
    except Exception:
        pass


def gather_errors(work: Work) -> None:
    async def main() -> None:
        await asyncio.gather(asyncio.to_thread(work), return_exceptions=True)

    asyncio.run(main())


def by_name(work: Work) -> None:
    try:
        work()
    except (rota.Retry, rota.Snooze, rota.Fail):
        pass
    except Exception:
        pass


def suppress_by_name(work: Work) -> None:
    with suppress(rota.Retry, rota.Snooze, rota.Fail):
        work()


def by_variable(work: Work, expected: Any = (rota.Retry, rota.Snooze, rota.Fail)) -> None:
    try:
        work()
    except expected:
        pass


def by_name_around_a_rollback(work: Work) -> None:
    try:
        try:
            work()
        except Exception:
            logging.getLogger("shop").debug("rolling back")
            raise
    except (rota.Retry, rota.Snooze, rota.Fail):
        pass


def by_name_in_a_task_group(work: Work) -> None:
    async def call() -> None:
        work()

    async def main() -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(call())
        except* (rota.Retry, rota.Snooze, rota.Fail):
            pass

    asyncio.run(main())


SWALLOWERS = [
    catch_all,
    bare_except,
    suppress_all,
    catch_all_after_another_class,
    catch_all_inside_a_named_clause,
    catch_all_around_a_reraise,
    gather_errors,
]
HANDLERS = [by_name, suppress_by_name, by_variable, by_name_around_a_rollback, by_name_in_a_task_group]
REQUESTS = pytest.mark.parametrize(
    ("make", "state"),
    [(lambda: rota.Retry(delay=60), "pending"), (lambda: rota.Snooze(60), "pending"), (BadRow, "dead")],
    ids=["Retry", "Snooze", "Fail"],
)


def raising(make: Callable[[], Exception]) -> Work:
    def work() -> None:
        raise make()

    return work


def run_once(app: rota.App, task: Any, *args: Any) -> tuple[str, int]:
    result = task.enqueue(*args)
    app.run(burst=True, signals=False)
    return result.record().state, result.record().attempts


@REQUESTS
@pytest.mark.parametrize("catch", SWALLOWERS + HANDLERS)
def test_a_request_is_carried_out_unless_it_is_caught_on_purpose(
    app: rota.App, catch: Any, make: Any, state: str
) -> None:
    task = app.task(lambda: catch(raising(make)), name="charge")

    assert run_once(app, task) == (state if catch in SWALLOWERS else "done", 1)


@REQUESTS
def test_sync_and_async_tasks_agree(app: rota.App, style: str, make: Any, state: str) -> None:
    def charge(order: int) -> int:
        catch_all(raising(make))
        return order

    assert run_once(app, app.task(name="charge")(as_style(style, charge)), 1) == (state, 1)


@REQUESTS
def test_a_microbatch_cannot_swallow_a_request(app: rota.App, make: Any, state: str) -> None:
    @app.microbatch(size=1)
    def charge(orders: list[int]) -> None:
        catch_all(raising(make))

    assert run_once(app, charge, 1) == (state, 1)


def test_a_step_that_swallows_a_request_is_not_stored(app: rota.App) -> None:
    requests = [rota.Retry]

    def charge() -> str:
        with suppress(Exception):
            if requests:
                raise requests.pop()()
            return "charged"
        return "skipped"

    result = app.task(lambda: rota.current_job().step("charge", charge), name="checkout").enqueue()
    app.drain(raises=False)

    assert result.get(wait=0) == "charged"


def test_a_request_that_is_never_raised_changes_nothing(app: rota.App) -> None:
    assert run_once(app, app.task(lambda: str(rota.Retry()), name="charge")) == ("done", 1)


def test_a_called_tasks_failure_may_be_caught_in_any_way(app: rota.App) -> None:
    check = app.task(raising(BadRow))

    assert run_once(app, app.task(lambda: catch_all(check), name="load")) == ("done", 1)


def test_a_retry_library_may_catch_a_request(app: rota.App) -> None:
    library: dict[str, Any] = {"__name__": "tenacity"}
    exec("def call(work):\n    try: work()\n    except BaseException: pass", library)

    assert run_once(app, app.task(lambda: library["call"](raising(rota.Retry)), name="send")) == ("done", 1)


def test_unknown_bytecode_fails_the_job(app: rota.App, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(except_clauses, "_COMPARISONS", ("RENAMED",))
    except_clauses._check_interpreter.cache_clear()
    except_clauses.enclosing_clauses.cache_clear()
    result = app.task(lambda: by_name(raising(rota.Retry)), name="send").enqueue()
    app.drain(raises=False)

    assert "cannot tell how a Retry, Snooze or Fail was caught" in result.record().last_error


def test_a_workflow_may_go_on_after_a_steps_last_retry(app: rota.App) -> None:
    def charge() -> None:
        raise rota.Retry(delay=0)

    @app.task
    def checkout() -> str:
        with suppress(rota.StepFailed):
            rota.current_job().step("charge", charge)
        return "sent an invoice"

    result = checkout.enqueue()
    app.drain(raises=False)

    assert result.get(wait=0) == "sent an invoice"


def with_advice(work: Callable[[], None]) -> Callable[[], None]:
    def charge() -> None:
        try:
            work()
        except (rota.Retry, rota.Snooze, rota.Fail):
            raise
        except Exception:
            logging.getLogger("shop").exception("could not charge")

    return charge


def with_advice_for_a_task_group(work: Callable[[], None]) -> Callable[[], Any]:
    async def charge() -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.to_thread(work))
        except* (rota.Retry, rota.Snooze, rota.Fail):
            raise
        except* Exception:
            logging.getLogger("shop").exception("could not charge")

    return charge


@pytest.mark.parametrize("follow_advice", [with_advice, with_advice_for_a_task_group])
@pytest.mark.parametrize(
    ("error", "end"),
    [
        (rota.Retry, ("done", 2, 0)),
        (lambda: rota.Snooze(0), ("done", 1, 1)),
        (rota.Fail, ("dead", 1, 0)),
        (ConnectionError, ("done", 1, 0)),
    ],
    ids=["Retry", "Snooze", "Fail", "other"],
)
def test_a_request_that_is_raised_again_takes_effect_once(
    app: rota.App, follow_advice: Any, error: Any, end: tuple[str, int, int]
) -> None:
    errors = [error]

    def work() -> None:
        if errors:
            raise errors.pop()()

    result = app.task(follow_advice(work)).enqueue()
    app.drain(raises=False)

    job = result.record()
    assert (job.state, job.attempts, job.releases) == end

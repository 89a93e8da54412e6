"""A deployment that renames a step does not repeat its call. Contract: F4."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

import pytest

import rota
from rota import current_job

calls: list[Any] = []


@pytest.fixture(autouse=True)
def forget_calls() -> None:
    calls.clear()


def charge(order: Any) -> None:
    calls.append(order)


def notify(order: Any) -> None:
    calls.append(order)


async def acharge(order: Any) -> None:
    calls.append(order)


def deploy(app: rota.App, jobs: Any, old: Callable[[], Any], new: Callable[[], Any]) -> rota.Result[None]:
    """Run a workflow up to a wait with its old steps, and resume it with the new ones."""

    @app.task(keep_done=60)
    def checkout() -> None:
        steps()
        current_job().sleep("packing", 1)

    steps, result = old, checkout.enqueue()
    app.drain()
    steps = new
    jobs.clock.advance(1)
    app.drain(raises=False)
    return result


def step(name: str, function: Callable[[Any], None] = charge, order: Any = 7) -> None:
    current_job().step(name, function, order)


def in_parallel() -> None:
    current_job().parallel({"other": partial(notify, 8), "pay": partial(charge, 7)})


@pytest.mark.parametrize("renamed", [partial(step, "pay"), in_parallel], ids=["step", "parallel"])
def test_a_renamed_step_dead_letters_its_job(app: rota.App, jobs: Any, renamed: Any) -> None:
    job = deploy(app, jobs, partial(step, "charge"), renamed).record()

    assert (job.state, calls) == ("dead", [7])
    assert "step 'pay' would repeat the stored step 'charge'" in job.last_error


def test_an_async_job_resumes_once_the_name_is_restored(app: rota.App, jobs: Any) -> None:
    names = iter(["charge", "pay", "charge"])

    @app.task(keep_done=60)
    async def checkout() -> None:
        await current_job().astep(next(names), acharge, {"order": [7]})
        await current_job().asleep("packing", 1)

    result = checkout.enqueue()
    app.drain()
    jobs.clock.advance(1)
    app.drain(raises=False)
    jobs.store.queue("default").redrive([result.id])
    app.drain()

    assert (result.record().state, len(calls), list(names)) == ("done", 1, [])


def in_shield() -> None:
    with current_job().shield():
        step("pay")


def in_except_block() -> None:
    try:
        raise LookupError
    except LookupError:
        step("pay")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(partial(step, "charge"), partial(step, "pay", notify), id="another function"),
        pytest.param(partial(step, "charge"), partial(step, "pay", charge, 8), id="other arguments"),
        pytest.param(
            partial(step, "charge", charge, Decimal(1)), partial(step, "pay", charge, Decimal(2)), id="objects"
        ),
        pytest.param(partial(step, "charge", calls.append), partial(step, "pay", calls.append), id="method"),
        pytest.param(partial(step, "charge"), lambda: (step("charge"), step("pay")), id="after the stored step"),
        pytest.param(partial(step, "charge"), in_shield, id="shield"),
        pytest.param(partial(step, "charge"), in_except_block, id="except block"),
    ],
)
def test_a_new_step_runs_unless_it_is_provably_a_renamed_one(app: rota.App, jobs: Any, old: Any, new: Any) -> None:
    assert (deploy(app, jobs, old, new).record().state, len(calls)) == ("done", 2)

"""What a task can learn about its call, and a caller about its job. Contract: P6, Q16."""

import asyncio
import functools
from datetime import date
from decimal import Decimal
from typing import Any

import pytest

import rota


def passed_on(function: Any) -> Any:
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def test_a_task_and_its_hooks_read_the_arguments_as_they_were_passed(app: rota.App) -> None:
    seen: list[dict[str, Any]] = []
    app.on_success(lambda job, _: seen.append(job.arguments))

    @app.task
    @passed_on
    def refund(order, due: date, customer: int = None, note="none", **extra):  # noqa: RUF013
        seen.append(rota.current_job().arguments)

    with app.testing(eager=True, raises=True):
        refund.enqueue(7, due=date(2030, 1, 31), customer=None, fee=Decimal("1.50"))
        with pytest.raises(TypeError, match="customer: Input should be a valid integer"):
            refund.enqueue(7, date(2030, 1, 31), "ada")

    assert seen == [{"order": 7, "due": date(2030, 1, 31), "customer": None, "fee": Decimal("1.50")}] * 2


def test_a_handle_does_not_reach_the_job_of_another_task(app: rota.App) -> None:
    @app.task(aliases=["old_thumbnail"])
    def thumbnail() -> str:
        return "thumbnail.png"

    @app.task
    def login_link() -> str:
        rota.current_job().emit("secret")
        return "secret"

    async def use_async(handle: rota.Result[str]) -> None:
        assert not any([await handle.arecord(), await handle.acancel(), await handle.asend(go, True)])
        assert [record async for record in handle.awatch()] == []
        for read in (handle.aget(0), anext(handle.astream())):
            with pytest.raises(ValueError, match="has no job"):
                await read

    with app.testing() as jobs:
        go, done = rota.Signal("go", bool), login_link.enqueue()
        renamed = jobs.store.queue("default").enqueue({}, name="old_thumbnail", keep_done=60)
        app.drain()
        for other in (done, login_link.enqueue()):
            handle = thumbnail.get_result(other.id)
            assert not any([handle.record(), handle.cancel(), handle.send(go, True), *handle.watch()])
            for read in (functools.partial(handle.get, 0), handle.stream):
                with pytest.raises(ValueError, match=f"has no job {other.id}"):
                    read()
            asyncio.run(use_async(handle))
            assert other.record()

        assert thumbnail.get_result(renamed).get(0) == app.by_name("thumbnail").get_result(renamed).get(0)
        assert app.by_name("old_thumbnail").get_result(thumbnail.enqueue().id).record()


def test_get_explains_why_a_task_that_acked_itself_has_no_result(app: rota.App) -> None:
    @app.task
    def deposit() -> int:
        rota.current_job().ack()
        return 30

    with app.testing(eager=True), pytest.raises(ValueError, match=r"has no result, .* called ack\(\)"):
        deposit.enqueue().get(0)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ConnectionError("the bank: is\ndown"), ("ConnectionError", "the bank: is\ndown")),
        (rota.EngineBusy(), ("EngineBusy", "")),
        (rota.Fail("Declined"), (None, "Declined")),
        (rota.Fail("Stripe: declined"), (None, "Stripe: declined")),
        (ValueError("declined\n"), ("ValueError", "declined")),
        (rota.Fail(KeyError("card")), ("KeyError", "'card'")),
    ],
)
def test_job_dead_names_the_error(app: rota.App, error: Exception, expected: tuple[str | None, str]) -> None:
    @app.task(max_attempts=1)
    def charge() -> int:
        raise error

    with app.testing(eager=True), pytest.raises(rota.JobDead) as raised:
        charge.enqueue().get(0)

    assert (raised.value.error_type, raised.value.message) == expected

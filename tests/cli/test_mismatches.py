"""The commands that show and end the wait of a workflow whose step does not fit its code. Contract: F14, F17."""

import pydantic
import pytest

import rota
from rota.testing import ManualClock


class Quote(pydantic.BaseModel):
    cents: int


class FineQuote(pydantic.BaseModel):
    cents: float


def make_app(store, model, cents):
    app = rota.App(store)

    def quote() -> model:
        return model(cents=cents)

    @app.task
    def order() -> float:
        value = rota.current_job().step("quote", quote)
        rota.current_job().receive(rota.Signal("go", bool), timeout=3600)
        return value.cents

    return app, order


@pytest.fixture
def stuck(url, store):
    """An app, and the result of its job that waits. The clock is ahead, so that the wait lasts for the whole test."""
    with rota.open(url, clock=ManualClock(store.now() + 86_400)) as ahead:
        (newer, first), (app, order) = make_app(ahead, FineQuote, 5.5), make_app(ahead, Quote, 6)
        result = order.get_result(first.enqueue().id)
        newer.drain()
        ahead.queue("default").run_now(result.id)
        app.drain(raises=False)
        yield app, result


def test_explain_names_the_field_and_the_ways_out(cli, stuck):
    shown = cli("explain", str(stuck[1].id)).out

    assert [word for word in ("'quote'", "cents", "run-now", "--step", "--from-step") if word not in shown] == []


@pytest.mark.parametrize(
    ("options", "cents"), [(["--step", "quote", "--value", '{"cents": 7}'], 7), (["--from-step", "quote"], 6)]
)
def test_redrive_repairs_it(cli, stuck, options, cents):
    app, result = stuck
    cli.ok("redrive", str(result.id), *options, "--dry-run")
    assert app.drain() == 0

    cli.ok("redrive", str(result.id), *options, "--yes")

    result.send(rota.Signal("go", bool), True)
    app.drain()
    assert result.get(0) == cents


@pytest.mark.parametrize("by_id", [True, False])
def test_run_now_does_not_leave_it_out(cli, stuck, by_id):
    app, result = stuck

    cli.ok("run-now", *([str(result.id)] if by_id else ["default", "--state", "scheduled"]), "--yes")

    assert app.drain(raises=False) == 1


def test_a_forced_cancel_ends_the_wait_of_a_cancelled_job(cli, stuck):
    app, result = stuck
    cli.ok("cancel", str(result.id), "--yes")
    app.drain(raises=False)
    assert "--force" in cli("explain", str(result.id)).out

    cli.ok("cancel", str(result.id), "--force", "--yes")

    assert result.record() is None

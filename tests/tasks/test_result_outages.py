"""Waiting for a result while the store is down. Contract: Q16."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import rota
from support.faults import Faults
from support.wait import WAIT_TIMEOUT


@pytest.fixture
def faults(app: rota.App) -> Faults:
    return Faults(app.store)


@pytest.fixture
def report(app: rota.App, faults: Faults) -> Any:
    return app.task(lambda: "12 pages", name="report", keep_done=60)


def get(result: rota.Result[str], wait: float, is_async: bool) -> str:
    return asyncio.run(result.aget(wait)) if is_async else result.get(wait)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("by_id", [False, True])
def test_a_wait_outlasts_an_outage(app: rota.App, report: Any, faults: Faults, by_id: bool, is_async: bool) -> None:
    result = report.enqueue()
    errors = [rota.EngineUnavailable("restarting")] * 2

    def restart(arguments: Any) -> BaseException | None:
        if not errors:
            app.store.queue("default").claim_one().ack("12 pages")
        return errors.pop() if errors else None

    faults.fail_times("get", 1, rota.EngineUnavailable("restarting"))
    faults.fails["watch"] = restart

    assert get(report.get_result(result.id) if by_id else result, WAIT_TIMEOUT, is_async) == "12 pages"


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("wait", [0, 0.1])
def test_a_longer_outage_raises_its_error(report: Any, faults: Faults, wait: float, is_async: bool) -> None:
    result = report.enqueue()
    faults.fails["get"] = lambda arguments: rota.EngineUnavailable("down")

    with pytest.raises(rota.EngineUnavailable):
        get(result, wait, is_async)

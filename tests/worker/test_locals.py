"""An idle worker rarely collects garbage, so no reference cycle may keep the locals of a finished job alive."""

from __future__ import annotations

import asyncio
import functools
import gc
import logging
import traceback
import weakref
from collections.abc import Callable
from typing import Any

import pytest

import rota
from support.wait import FOREVER, until
from support.workers import MEMORY

ENDINGS: dict[str, Callable[[Any, Any], Any]] = {
    "step": lambda job, fail: job.astep("a", fail),
    "last attempt": lambda job, fail: job.astep("a", fail),
    "parallel": lambda job, fail: job.aparallel({"a": fail, "b": fail}),
    "mistake in parallel": lambda job, fail: job.aparallel({"a": lambda: job.astep("nested", fail)}),
    "sleep": lambda job, fail: job.asleep("a", FOREVER),
    "cancel": lambda job, fail: job.asleep("a", FOREVER),
    "timeout": lambda job, fail: asyncio.sleep(FOREVER),
    "thread": lambda job, fail: asyncio.to_thread(fail),
}


@MEMORY
@pytest.mark.parametrize("ending", ENDINGS)
def test_locals_reach_the_hooks_and_are_then_freed_without_garbage_collection(
    store: rota.Store, running: Any, style: str, ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Captured log records would keep the tracebacks alive.
    monkeypatch.setattr(logging.getLogger("rota.worker"), "filters", [lambda record: False])
    app, held, seen = rota.App().bind(store), list[weakref.ref[set[Any]]](), set[str]()

    async def work() -> None:
        table = {ending}
        held.append(weakref.ref(table))
        await ENDINGS[ending](rota.current_job(), lambda: table.remove("missing"))

    @app.on_retry
    def inspect(job: rota.CurrentJob, error: BaseException) -> None:
        frames = traceback.walk_tb(error.__traceback__)
        seen.update(*(frame.f_locals for frame, _ in frames if frame.f_code is work.__code__))

    options: Any = {"last attempt": {"max_attempts": 1}, "timeout": {"timeout": 0.2}}.get(ending, {})
    function = work if style == "async" else functools.wraps(work)(lambda: work())
    result = app.task(backoff=FOREVER, **options)(function).enqueue()
    gc.disable()
    try:
        running(app)
        until(lambda: held and held[0]() is None)
        if ending == "cancel":
            result.cancel()
            until(lambda: len(held) == 2 and held[1]() is None)
    finally:
        gc.enable()
    assert "table" in seen or ending not in ("step", "parallel", "thread")

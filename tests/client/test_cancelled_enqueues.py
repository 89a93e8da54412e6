"""An enqueue that was cancelled, but goes on in its thread, is not overtaken. Contract: C11."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

import rota
from support.faults import Faults
from support.wait import WAIT_TIMEOUT

Send = Callable[[Any, str, dict[str, str]], Awaitable[object]]

SENDERS: dict[str, Send] = {
    "enqueue": lambda queue, payload, options: queue.enqueue(payload, **options),
    "enqueue_many": lambda queue, payload, options: queue.enqueue_many(
        [rota.JobSpec(payload, **options), rota.JobSpec(None)]
    ),
}


@pytest.mark.parametrize("send", SENDERS.values(), ids=SENDERS)
@pytest.mark.parametrize(
    ("option", "stored"), [("group", ["unrelated", "cancelled", "later"]), ("unique_key", ["unrelated", "cancelled"])]
)
def test_only_the_same_group_or_key_waits(tmp_path: Path, send: Send, option: str, stored: list[str]) -> None:
    has_started, may_finish = threading.Event(), threading.Event()

    def hold_up_the_first(arguments: Any) -> None:
        if not has_started.is_set():
            has_started.set()
            may_finish.wait(WAIT_TIMEOUT)

    async def main(store: rota.AsyncStore) -> None:
        queue = store.queue("orders")
        cancelled = asyncio.ensure_future(send(queue, "cancelled", {option: "a"}))
        await asyncio.to_thread(has_started.wait)
        cancelled.cancel()
        await asyncio.wait([cancelled])

        abandoned, later = (asyncio.ensure_future(send(queue, name, {option: "a"})) for name in ("abandoned", "later"))
        await send(queue, "unrelated", {option: "b"})
        abandoned.cancel()
        await asyncio.wait([abandoned])
        assert not later.done()
        may_finish.set()
        await later

    with rota.open(f"sqlite:///{tmp_path}/jobs.db") as store:
        Faults(store).fails["enqueue"] = hold_up_the_first
        try:
            asyncio.run(main(store.as_async()))
        finally:
            may_finish.set()

        assert [job.payload for job in store.queue("orders").jobs() if job.payload] == stored

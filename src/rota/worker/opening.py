"""Opens the store of a worker. If the store cannot be reached, the worker tries again."""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import Callable
from concurrent.futures import Future

from rota.client._sync.store import Store
from rota.errors import EngineBusy, EngineUnavailable
from rota.tasks.binding import Binding
from rota.worker import plan
from rota.worker.logs import INFO, WARNING, log

# How often a waiting worker checks whether it was stopped.
_CHECK_INTERVAL = 0.05


async def open_store(binding: Binding, is_stopped: Callable[[], bool]) -> Store | None:
    """Return the opened store, or ``None`` if the worker was stopped first. Raises errors that would not go away."""
    tries = 0
    while not is_stopped():
        try:
            store = await _try_to_open(binding, is_stopped)
        except (EngineUnavailable, EngineBusy) as error:
            if isinstance(error, EngineUnavailable) and error.lasting:
                raise
            tries += 1
            if plan.is_logged(tries):
                log(WARNING, "store_failing", tries=tries, error=error)
            await asyncio.sleep(plan.outage_pause(tries, random.random()))
        else:
            if tries and store is not None:
                log(INFO, "store_back")
            return store
    return None


async def _try_to_open(binding: Binding, is_stopped: Callable[[], bool]) -> Store | None:
    # The thread is a daemon, because a connection attempt may hang for long after the worker was stopped.
    opened: Future[Store] = Future()
    opened.set_running_or_notify_cancel()
    threading.Thread(target=_open, args=(binding, opened), name="rota-opening", daemon=True).start()
    waiting = asyncio.wrap_future(opened)
    try:
        while not waiting.done() and not is_stopped():
            await asyncio.wait([waiting], timeout=_CHECK_INTERVAL)
        return None if is_stopped() else waiting.result()
    finally:
        waiting.cancel()


def _open(binding: Binding, opened: Future[Store]) -> None:
    try:
        store = binding.store
        opened.set_result(store)
    except BaseException as error:
        opened.set_exception(error)



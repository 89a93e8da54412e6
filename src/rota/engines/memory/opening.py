"""Opens memory stores: private ones, and those that the process shares by name."""

from __future__ import annotations

import threading
from collections.abc import Callable

from rota.core import forks
from rota.engines.memory.data import Data
from rota.engines.memory.engine import MemoryEngine

_shared: dict[str, Data] = {}
_lock = threading.Lock()


def _replace_lock() -> None:
    global _lock
    _lock = threading.Lock()


forks.in_child(_replace_lock)


def open_memory(name: str | None, *, url: str, now: Callable[[], int]) -> MemoryEngine:
    """Open a private store, or the one with this name, which exists until its last engine is closed.

    Raises ``ValueError`` if the store is open with another clock.
    """
    if name is None:
        return MemoryEngine(url, Data(None, now), lambda: None)
    with _lock:
        data = _shared.get(name)
        if data is None:
            data = _shared[name] = Data(name, now)
        if data.now != now:
            raise ValueError(f"{url} is open with another clock: give all stores with this name the same clock object")
        return MemoryEngine(url, data, lambda: _leave(name, data))


def _leave(name: str, data: Data) -> None:
    """Forget the data of a store when its last engine is closed."""
    with _lock:
        if not data.engines and _shared.get(name) is data:
            del _shared[name]

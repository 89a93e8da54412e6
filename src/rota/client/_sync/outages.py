# Generated from _async/outages.py by tools/generate.py. Do not edit.
"""Reading from a store that may be briefly unavailable."""

from __future__ import annotations

from collections.abc import Callable

from rota.client._sync import runtime
from rota.errors import RotaError, is_store_fault
from rota.utils.clock import monotonic

_MIN_INTERVAL, _MAX_INTERVAL = 0.05, 1.0


def read_until[T](deadline: float, read: Callable[[], runtime.Pending[T]]) -> T:
    """Repeat a read while the store is down or busy. After the monotonic `deadline`, raise the store's error."""
    interval = _MIN_INTERVAL
    while True:
        try:
            return read()
        except RotaError as error:
            if not is_store_fault(error) or (remaining := deadline - monotonic()) <= 0:
                raise
        runtime.sleep(min(interval, remaining))
        interval = min(2 * interval, _MAX_INTERVAL)

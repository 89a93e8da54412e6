"""Keeps CPU-bound threads from prolonging a write.

`sqlite3` releases the GIL several times for each statement and row. Beside a CPU-bound thread, getting it back takes
Python's whole switch interval of 5 ms, so a chunk of jobs could hold the write lock for many seconds. A short interval
cures that, but nearly halves a worker's throughput, so it applies only to the rest of a write that is already slow.

The interval belongs to the whole process. If writes to several stores are slow at once, the first to end restores it,
and the others shorten it again at their next statement or row.
"""

import sys
from collections.abc import Iterable, Iterator
from typing import Self

from rota.utils import forks
from rota.utils.clock import monotonic
from rota.utils.units import MICROSECONDS

SLOW_WRITE_SECONDS = 0.05
SHORT_INTERVAL_MICROSECONDS = 11  # Not a round number, so that it can be told from a value that the application sets.

_application_interval = SHORT_INTERVAL_MICROSECONDS


class SlowWriteGuard:
    """Shortens the switch interval once a write is slow, and restores it at the end of the `with` block.

    Args:
        started_at: The monotonic time from which the write's duration counts, or infinity for a read.
    """

    def __init__(self, started_at: float) -> None:
        self._slow_at = started_at + SLOW_WRITE_SECONDS

    def check(self) -> None:
        """Shorten the interval if the write is slow by now."""
        global _application_interval
        if monotonic() > self._slow_at and (interval := _get_interval()) > SHORT_INTERVAL_MICROSECONDS:
            _application_interval = interval
            _set_interval(SHORT_INTERVAL_MICROSECONDS)

    def check_each[T](self, rows: Iterable[T]) -> Iterator[T]:
        """Yield the rows of a statement, which may become slow at any of them."""
        for row in rows:
            if monotonic() > self._slow_at:
                self.check()
            yield row

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        if monotonic() > self._slow_at:
            _restore_interval()


def _restore_interval() -> None:
    if _get_interval() == SHORT_INTERVAL_MICROSECONDS:
        _set_interval(_application_interval)


def _get_interval() -> int:
    return round(sys.getswitchinterval() * MICROSECONDS)


def _set_interval(microseconds: int) -> None:
    sys.setswitchinterval((microseconds + 0.5) / MICROSECONDS)  # Python rounds down to whole microseconds.


forks.in_child(_restore_interval)

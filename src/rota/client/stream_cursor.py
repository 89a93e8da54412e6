"""The position and the timer of a stream's reader."""

from __future__ import annotations

import math

from rota.utils import units
from rota.utils.clock import monotonic
from rota.utils.units import Duration


class StreamCursor:
    """The validated arguments of one `stream` call. They outlast a move of its job to another queue.

    Attributes:
        after: The ID of the last entry that the caller has got.
        wait: The seconds to wait for the next entry, or for the store.
        follow: Whether to wait for entries that are not stored yet.
    """

    def __init__(self, after: int | None, wait: Duration | None, follow: bool) -> None:
        self.after, self.follow = units.integer(after or 0, "after", 0), follow
        default = math.inf if follow else 0
        self.wait = default if wait is None else units.seconds(units.not_negative(wait, "wait"))
        self._deadline: float | None = None

    def deadline(self) -> float:
        """Return the monotonic time at which to give up. The timer starts now, unless it is running."""
        if self._deadline is None:
            self._deadline = monotonic() + self.wait
        return self._deadline

    def stop_timer(self) -> None:
        """Call this before control returns to the caller, whose own time does not count."""
        self._deadline = None

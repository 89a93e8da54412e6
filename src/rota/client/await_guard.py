"""A guard against awaiting the result of a blocking call."""

from __future__ import annotations

import warnings
from collections.abc import Generator
from typing import TYPE_CHECKING, Any


class AwaitGuard:
    """A result that warns and returns itself if it is awaited by mistake.

    Python's `TypeError` would come after the jobs were stored, so a caller that retries would enqueue them twice.
    """

    __slots__ = ()
    _advice: str

    if not TYPE_CHECKING:  # Type checkers should still report the mistake.

        def __await__(self) -> Generator[Any, None, Any]:
            warnings.warn(self._advice, RuntimeWarning, stacklevel=2)
            yield from ()
            return self

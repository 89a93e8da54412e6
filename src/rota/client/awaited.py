"""What happens if a program awaits a call that is not async."""

from __future__ import annotations

import warnings
from collections.abc import Generator
from typing import TYPE_CHECKING, Any


class Awaited:
    """Something that a sync call returns after it has stored jobs. Awaited by mistake, it gives itself and warns.

    Otherwise Python would raise ``TypeError`` after the call, and a caller that tries again would store the jobs twice.
    """

    __slots__ = ()
    _advice: str

    if not TYPE_CHECKING:  # Type checkers still find the mistake.

        def __await__(self) -> Generator[Any, None, Any]:
            warnings.warn(self._advice, RuntimeWarning, stacklevel=2)
            return self
            yield

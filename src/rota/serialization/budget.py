"""Size budgets, which let an encoder give up on an oversized value before it copies it.

A walk charges no more for a part than it will take as JSON, so a value that overspends cannot fit. The exact check is
made later, on the stored text.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import NamedTuple

from rota.errors import PayloadTooLarge

SMALL = 64 * 1024
"""A value below this size is cheap to encode, so the typed encoder does not even look up the limit for it."""
MAX_SHRINKAGE = 100
"""How many times smaller the application's own code, such as a codec that compresses, is assumed to make a value."""


class Budget(NamedTuple):
    """How large a value may be before it is encoded."""

    limit: int
    """The store's `max_payload_bytes`."""
    may_shrink: bool = False
    """Whether the application's code gets to see the value before the limit applies."""

    @property
    def size(self) -> int:
        return self.limit * MAX_SHRINKAGE if self.may_shrink else self.limit

    def exceeded(self) -> PayloadTooLarge:
        return too_large(f"the payload is over {self.size} bytes", self.limit)


type FindBudget = Callable[[], Budget]
UNLIMITED = Budget(sys.maxsize)


def unlimited() -> Budget:
    return UNLIMITED


def too_large(problem: str, limit: int) -> PayloadTooLarge:
    return PayloadTooLarge(
        f"{problem}, but max_payload_bytes is {limit}: pass a reference to the data, or raise the limit"
    )

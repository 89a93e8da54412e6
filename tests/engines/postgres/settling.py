"""Jobs and their ends for tests of the engine itself."""

from __future__ import annotations

from typing import Any

from rota.core.models import Claim, Outcome, Settlement
from rota.core.rules import DEFAULT_JOB_OPTIONS

STAMP = DEFAULT_JOB_OPTIONS._replace(max_attempts=None)


def settle(queue: Any, claims: list[Claim], outcome: Outcome) -> None:
    """End all these claims in the same way."""
    assert all(queue.settle([Settlement(claim, outcome) for claim in claims]))

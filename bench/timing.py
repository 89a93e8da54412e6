"""How long a measurement runs."""

import os
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from statistics import mean

SECONDS = float(os.environ.get("BENCH_SECONDS", 3))
"""The least time that one round of a measurement takes."""
BLOCK_SECONDS = 0.2


def repeat(measure: Callable[[], tuple[int, float]]) -> float:
    """Call a function that returns a number of items and their seconds, for `SECONDS`. Return the items per second."""
    items, seconds = 0, 0.0
    while seconds < SECONDS:
        count, elapsed = measure()
        items, seconds = items + count, seconds + elapsed
    return items / seconds


def block_rate(action: Callable[[], object], items: int = 1) -> float:
    """Repeat an action for one block, and return its items per second."""
    calls, started = 0, time.monotonic()
    while (elapsed := time.monotonic() - started) < BLOCK_SECONDS:
        action()
        calls += 1
    return calls * items / elapsed


def take_turns(blocks: Mapping[str, Callable[[], float | None]]) -> dict[str, float]:
    """Run each contender for `SECONDS` in short turns, so that a slow moment affects all, and return their rates.

    A block runs for `BLOCK_SECONDS` and returns its rate, or `None` if its contender does not take part.
    """
    rates = defaultdict(list)
    for _ in range(max(round(SECONDS / BLOCK_SECONDS), 1)):
        for name, block in blocks.items():
            if rate := block():
                rates[name].append(rate)
    return {name: mean(each) for name, each in rates.items()}

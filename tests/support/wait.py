"""How tests wait: for an event, however slow the machine is.

No test asserts that something took a short time. A call that must not wait is given ``FOREVER`` to wait, and fails the
test when it is still there after ``PATIENCE``.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

# Seconds after which something counts as hanging. Only a guard: no machine that works needs as long.
PATIENCE = 120.0
# Seconds that no test waits for.
FOREVER = 600.0


def until(condition: Callable[[], Any], patience: float = PATIENCE) -> Any:
    """Wait until the condition is true; return its value."""
    begin = time.monotonic()
    while not (value := condition()):
        waited = time.monotonic() - begin
        assert waited < patience, f"the condition is still false after {patience} s"
        # Looking takes time from what is waited for, and so it looks less often at what takes longer.
        time.sleep(min(0.002 + waited / 20, 0.05))
    return value


@contextmanager
def not_hanging(patience: float = PATIENCE) -> Iterator[None]:
    """Fail if the block takes as long as a call that hangs."""
    begin = time.monotonic()
    yield
    assert time.monotonic() - begin < patience, f"the block took more than {patience} s"

"""Waiting for jobs in a thread (X7, X8, C4)."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from collections.abc import Callable

from rota.core.clock import ControllableClock, monotonic
from rota.core.models import Claim, NextDue
from rota.core.notifier import ThreadWaiter
from rota.core.units import MICROSECONDS
from rota.errors import EngineBusy

# A waiting call looks again after so many seconds, so that it finds a job within a second if a wake-up is lost.
POLL = 0.5
# A due time that turns out to be useless does not make a busy loop.
_SHORTEST = 0.001
_AFTER_BUSY = 0.05


def wait_for_claims(
    core: Core,
    address: str,
    wait: int,
    claim: Callable[[], list[Claim]],
    next_due: Callable[[int], NextDue],
) -> list[Claim]:
    """Claim until there are jobs or ``wait`` microseconds have passed."""
    if core.steered is not None and core.steered.autojump:
        return _jump_to_claims(core, core.steered, wait, claim, next_due)
    end = monotonic() + wait / MICROSECONDS
    waiter = ThreadWaiter(address)
    core.notifier.add(waiter)
    try:
        while True:
            waiter.clear()
            core.check_open()
            started_at = monotonic()
            remaining = end - started_at
            try:
                claims = claim()
                if claims or remaining <= 0:
                    return claims
                pause = pause_until(None if core.steered else next_due(elapsed_since(started_at)))
            except EngineBusy:
                if remaining <= 0:
                    raise
                pause = _AFTER_BUSY
            waiter.wait(min(remaining, pause))
    finally:
        core.notifier.remove(waiter)


def elapsed_since(started_at: float) -> int:
    """Return how many microseconds ago something began, by ``monotonic``."""
    return round((monotonic() - started_at) * MICROSECONDS)


def pause_until(next_due: NextDue | None) -> float:
    """Return for how many seconds to wait. A clock that a test moves wakes the waiter by itself."""
    if next_due is None or next_due.due_at is None:
        return POLL
    return min(POLL, max((next_due.due_at - next_due.now) / MICROSECONDS, 0) + _SHORTEST)


def _jump_to_claims(
    core: Core,
    clock: ControllableClock,
    wait: int,
    claim: Callable[[], list[Claim]],
    next_due: Callable[[int], NextDue],
) -> list[Claim]:
    """Move the clock to the next due time, until there are jobs or the wait is over (C4)."""
    now = core.engine.now
    end = now() + wait
    while True:
        core.check_open()
        claims = claim()
        if claims or now() >= end:
            return claims
        next_look = next_due(0)
        clock.jump_to(end if next_look.due_at is None else min(next_look.due_at, end))

"""Clocks. Contract: C3, C4."""

from __future__ import annotations

import gc
import threading
import time
from datetime import UTC, datetime

import pytest

from rota.testing import ManualClock
from rota.utils.clock import ControllableClock, clock_reader, wall_clock


def test_manual_clock_moves_only_explicitly() -> None:
    clock = ManualClock(100)
    assert clock.now() == clock.now() == 100.0
    clock.advance(0.000001)
    assert clock.now_microseconds() == 100_000_001
    clock.advance(-1)
    assert clock.now_microseconds() == 99_000_001
    clock.set(datetime(1970, 1, 1, 0, 0, 5, tzinfo=UTC))
    assert clock.now() == 5.0


@pytest.mark.parametrize("step", [4e12, -4e12, 1e308])
def test_manual_clock_rejects_out_of_range_times(step: float) -> None:
    clock = ManualClock(3e12 if step > 0 else -3e12)
    with pytest.raises(ValueError, match="seconds"):
        clock.advance(step)
    assert abs(clock.now()) == 3e12


def test_many_small_steps_do_not_drift() -> None:
    clock = ManualClock(0)
    for _ in range(1_000):
        clock.advance(0.1)
    assert clock.now_microseconds() == 100_000_000


@pytest.mark.parametrize("value", ["1", None, True])
def test_manual_clock_rejects_invalid_types(value: object) -> None:
    with pytest.raises(TypeError):
        ManualClock(value)  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        ManualClock().advance(value)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="aware"):
        ManualClock().set(datetime(2024, 1, 1))


def test_jump_never_goes_backwards() -> None:
    clock = ManualClock(10)
    clock.jump_to(5_000_000)
    assert clock.now() == 10.0
    clock.jump_to(11_000_000)
    assert clock.now() == 11.0


class Listener:
    def __init__(self) -> None:
        self.calls = 0

    def moved(self) -> None:
        self.calls += 1


def test_subscribers_are_notified_and_held_weakly() -> None:
    clock, listener = ManualClock(), Listener()
    clock.subscribe(listener.moved)
    clock.advance(1)
    clock.set(0)
    clock.jump_to(5_000_000)
    assert listener.calls == 3
    del listener
    gc.collect()
    clock.advance(1)
    assert clock._callbacks == []


def test_manual_clock_is_thread_safe() -> None:
    clock = ManualClock(0)
    threads = [threading.Thread(target=lambda: [clock.advance(1) for _ in range(1_000)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert clock.now() == 4_000.0


def test_any_clock_can_be_read_in_microseconds() -> None:
    assert abs(clock_reader(None)() - time.time() * 10**6) < 5 * 10**6
    assert abs(wall_clock() - time.time() * 10**6) < 5 * 10**6
    clock = ManualClock(7)
    assert isinstance(clock, ControllableClock)
    assert clock_reader(clock)() == 7_000_000

    class Plain:
        def now(self) -> float:
            return 1.0000005

    assert clock_reader(Plain())() in (1_000_000, 1_000_001)
    with pytest.raises(TypeError, match="now"):
        clock_reader(5)  # type: ignore[arg-type]

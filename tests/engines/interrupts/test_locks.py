"""The lock of an engine that an interrupted operation cannot keep (C11)."""

from __future__ import annotations

import gc
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import chain, count
from types import FrameType, ModuleType, SimpleNamespace
from typing import Any

import greenlet
import pytest

from engines.interrupts.operations import job
from engines.interrupts.tracing import call_at_line
from rota.core.clock import monotonic
from rota.core.models import Claim, Settlement
from rota.engines import open_engine
from rota.engines.base import interrupts
from rota.engines.protocol import Engine, QueueEngine
from rota.errors import EngineBusy, OutcomeUnknown
from support.wait import PATIENCE, until

# Code of an engine is recognised by its module's name, so this one pretends to be an engine.
_ENGINE = """
from rota.engines.base.interrupts import wait_for

def operation(lock, timeout, work, keeper=None):
    if not lock.acquire(False):
        wait_for(lock, timeout, keeper)
    try:
        work()
    finally:
        lock.release()

def leave_behind(lock, timeout):
    if not lock.acquire(False):
        wait_for(lock, timeout)
"""


@pytest.fixture
def code() -> dict[str, Any]:
    """Functions that take a lock as the engines do."""
    module: dict[str, Any] = {"__name__": "rota.engines.pretended"}
    exec(_ENGINE, module)
    return module


def test_a_lock_that_was_left_behind_is_released(code: dict[str, Any]) -> None:
    """C11"""
    lock = threading.Lock()
    code["leave_behind"](lock, 30)
    done = []

    code["operation"](lock, 30, lambda: done.append(1))

    assert done
    assert not lock.locked()


def test_a_lock_that_a_thread_uses_is_not_released(code: dict[str, Any]) -> None:
    """C11"""
    lock = threading.Lock()
    entered, leave = threading.Event(), threading.Event()

    def work() -> None:
        entered.set()
        leave.wait(PATIENCE)

    with ThreadPoolExecutor(1) as other_thread:
        busy = other_thread.submit(code["operation"], lock, 30, work)
        assert entered.wait(PATIENCE)
        with pytest.raises(EngineBusy, match="kept the store busy"):
            code["operation"](lock, 0.2, lambda: pytest.fail("two threads have the lock"))
        leave.set()
        busy.result(30)
    assert not lock.locked()


def test_many_waiting_threads_leave_time_to_the_one_that_has_the_lock(
    code: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    lock, threads, pauses = threading.Lock(), 100, count()
    pause = interrupts._pause
    monkeypatch.setattr(interrupts, "_pause", lambda *args, **options: (next(pauses), pause(*args, **options)))
    waiting: list[Any] = []
    start = monotonic()
    with ThreadPoolExecutor(threads) as others:

        def work() -> None:
            waiting.extend(others.submit(code["operation"], lock, PATIENCE, lambda: None) for _ in range(threads))
            time.sleep(0.3)

        code["operation"](lock, PATIENCE, work)
        for one in waiting:
            one.result(PATIENCE)
    # Each of them looks a few times soon, and all together at most 4,000 times a second later.
    assert next(pauses) < 30 * threads + 6_000 * (monotonic() - start)


def test_a_lock_that_a_greenlet_uses_is_not_released(code: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """C11: gevent runs functions in turns, and the interpreter shows only the one that goes on."""
    monkeypatch.setitem(sys.modules, "gevent", ModuleType("gevent"))
    lock, waiting = threading.Lock(), greenlet.getcurrent()
    other = greenlet.greenlet(partial(code["operation"], lock, 30, waiting.switch))
    other.switch()

    with pytest.raises(EngineBusy, match="kept the store busy"):
        code["operation"](lock, 0.3, lambda: pytest.fail("two greenlets have the lock"))
    other.switch()
    assert not lock.locked()


def test_an_open_transaction_keeps_its_lock(code: dict[str, Any]) -> None:
    """X1"""
    lock = threading.Lock()
    code["leave_behind"](lock, 30)
    transaction = object()

    with pytest.raises(EngineBusy):
        code["operation"](lock, 0.1, lambda: None, lambda: transaction)
    code["operation"](lock, 30, lambda: None, lambda: None)


def test_threads_that_contend_never_have_the_lock_at_the_same_time(
    code: dict[str, Any], switch_often: None, switch_in_collections: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """C11: a thread that waits must not release the lock of a thread that has just got it."""
    # Threads that wait look all the time whether the lock was left behind, and now and then it was.
    for pause in ("_LOOK_AFTER", "_FIRST_PAUSE", "_LONGEST_PAUSE"):
        monkeypatch.setattr(interrupts, pause, 0)
    lock = threading.Lock()
    inside: list[int] = []
    total = 0

    def work() -> None:
        nonlocal total
        inside.append(1)
        assert len(inside) == 1
        total += 1
        inside.pop()

    def run(_: int) -> None:
        for number in range(40_000):
            if number % 10_000 == 0:
                code["leave_behind"](lock, 30)
            code["operation"](lock, 30, work)

    with ThreadPoolExecutor(6) as threads:
        list(threads.map(run, range(6)))
    assert total == 6 * 40_000


@pytest.fixture
def switch_often() -> Any:
    """Let the interpreter switch between threads much more often than usual."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


@pytest.fixture
def switch_in_collections() -> Iterator[None]:
    """Run Python code during each garbage collection, as some libraries do, so that other threads can go on."""

    def run_code(*_: object) -> None:
        for _ in range(20):
            pass

    gc.callbacks.append(run_code)
    yield
    gc.callbacks.remove(run_code)


def test_threads_that_contend_lose_no_job(engine: Engine, switch_often: None) -> None:
    """Q13"""
    queue = engine.queue("contended", {"max_running_per_group": 2})

    def work(number: int) -> list[str]:
        done = []
        for turn in range(40):
            queue.enqueue_many([job(f"{number} {turn}", f"group {turn % 3}"), job(f"alone {number} {turn}")])
            claims = queue.claim(f"worker {number}", 3, None, None)
            queue.settle([Settlement(claim, "ack") for claim in claims])
            done += [claim.payload for claim in claims]
        return done

    with ThreadPoolExecutor(6) as threads:
        done = list(chain.from_iterable(threads.map(work, range(6))))
    while claims := queue.claim("last", 10, None, None):
        assert all(queue.settle([Settlement(claim, "ack") for claim in claims]))
        done += [claim.payload for claim in claims]
    assert len(done) == len(set(done)) == 2 * 6 * 40


@pytest.mark.parametrize("operation", ["enqueue", "claim", "ack", "retry"])
def test_an_operation_waits_for_that_of_another_thread(operation: str) -> None:
    """C11: only a call from the middle of an operation of the same thread gets ``EngineBusy`` at once."""
    entered, leave = threading.Event(), threading.Event()
    busy_thread: list[int] = []

    def clock() -> int:
        # An operation reads the clock when it has the lock.
        if [threading.get_ident()] == busy_thread:
            entered.set()
            leave.wait(PATIENCE)
        return 1000

    queue = open_engine("memory://", {}, clock).queue("test", {})
    queue.enqueue_many([job("first"), job("second")])
    (claim,) = queue.claim("worker", 1, None, None)
    operations: dict[str, Callable[[], Any]] = {
        "enqueue": lambda: queue.enqueue(job("third")),
        "claim": lambda: queue.claim("worker", 1, None, None),
        "ack": lambda: queue.settle([Settlement(claim, "ack")]),
        "retry": lambda: queue.settle([Settlement(claim, "retry", 0)]),
    }

    def keep_busy() -> None:
        busy_thread.append(threading.get_ident())
        queue.enqueue(job("busy"))

    with ThreadPoolExecutor(2) as threads:
        busy = threads.submit(keep_busy)
        assert entered.wait(PATIENCE)
        waiting = threads.submit(operations[operation])
        until(lambda: waiting.done() or any(map(_is_waiting, sys._current_frames().values())))
        leave.set()
        assert waiting.result(30)
        busy.result(30)


def _is_waiting(frame: FrameType | None) -> bool:
    while frame is not None and frame.f_code is not interrupts.wait_for.__code__:
        frame = frame.f_back
    return frame is not None


class NoLock:
    """A lock that keeps nothing out."""

    def acquire(self, blocking: bool) -> bool:
        return True

    def release(self) -> None:
        pass


@pytest.mark.parametrize("engine", ["memory", "sqlite"], indirect=True)
def test_only_the_lock_keeps_claims_apart(engine: Any) -> None:
    """L10, Q13: without it, a claim in the middle of another one gets the same job, or one of them fails."""
    assert count_claims(engine, "with the lock") == {1, 2}
    (engine.data if hasattr(engine, "data") else engine.writer).lock = NoLock()
    with pytest.raises((AssertionError, OutcomeUnknown)):
        count_claims(engine, "without it")


def count_claims(engine: Engine, name: str) -> set[int]:
    """Claim at each line of another claim, and return how many of the two got a job."""
    counts = set()
    for line in count(1):
        queue = engine.queue(f"{name}, line {line}", {})
        queue.enqueue_many([job("first"), job("second")])
        claims: list[Claim] = []

        def claim(queue: QueueEngine = queue, claims: list[Claim] = claims) -> None:
            with suppress(EngineBusy):
                claims += queue.claim("worker", 1, None, None)

        reached = call_at_line(line, claim, claim)
        assert len({claim.id for claim in claims}) == len(claims) == 2 - queue.stats().pending
        counts.add(len(claims))
        if not reached:
            break
    return counts


# -- Signal handlers that call the store -------------------------------------------------------------------------------


def test_a_signal_handler_can_call_the_store_while_the_main_thread_waits_for_another(
    code: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """C11"""
    done: list[str] = []

    def handle_signal() -> None:
        if lock in interrupts.starving and not done:
            done.append("called")
            leave.set()
            code["operation"](lock, PATIENCE, lambda: done.append("handler"))

    class Lock:
        """A lock that a signal interrupts while a thread waits for it."""

        def __init__(self) -> None:
            self._lock = threading.Lock()
            self.locked, self.release = self._lock.locked, self._lock.release

        def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
            if blocking:
                handle_signal()
            return self._lock.acquire(blocking, timeout)

    def sleep(seconds: float) -> None:
        handle_signal()
        time.sleep(seconds)

    lock: Any = Lock()
    entered, leave = threading.Event(), threading.Event()
    monkeypatch.setattr(interrupts, "time", SimpleNamespace(sleep=sleep))
    with ThreadPoolExecutor(1) as other_thread:
        other_thread.submit(code["operation"], lock, PATIENCE, lambda: (entered.set(), leave.wait(PATIENCE)))
        assert entered.wait(PATIENCE)
        try:
            code["operation"](lock, PATIENCE, lambda: done.append("main"))
        finally:
            leave.set()
    assert done == ["called", "handler", "main"]


@pytest.mark.parametrize("operation", ["enqueue", "claim", "ack"])
def test_a_signal_handler_can_call_the_store_in_the_middle_of_an_operation(engine: Engine, operation: str) -> None:
    """C11: the call works, or it raises ``EngineBusy`` at once, and the operation goes on."""
    stored = refused = 0
    for line in count(1):
        queue = engine.queue(f"line {line}", {})
        queue.enqueue(job("first"))
        claims = queue.claim("worker", 1, None, None)
        operations: dict[str, Callable[[], Any]] = {
            "enqueue": lambda queue=queue: queue.enqueue(job("second")),
            "claim": lambda queue=queue: queue.claim("worker", 1, None, None),
            "ack": lambda queue=queue, claims=claims: queue.settle([Settlement(claims[0], "ack")]),
        }
        outcome: list[str] = []

        def handler(queue: Any = queue, outcome: list[str] = outcome) -> None:
            try:
                queue.enqueue(job("from the handler"))
                outcome.append("stored")
            except EngineBusy:
                outcome.append("refused")

        reached = call_at_line(line, handler, operations[operation])
        stats = queue.stats()
        expected = {"enqueue": 2, "claim": 1, "ack": 0}[operation] + (outcome == ["stored"])
        assert stats.pending + stats.processing == expected
        if not reached:
            break
        stored += outcome == ["stored"]
        refused += outcome == ["refused"]
    assert refused
    assert stored

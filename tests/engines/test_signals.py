"""A flood of real signals, whose handler raises like Ctrl-C, never leaves an operation half done. Contract: C11."""

import itertools
import random
import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import rota
from support.forks import Fork

INITIAL_STATES = Counter(pending=5, processing=1, dead=5)


def ack_and_enqueue(store: rota.Store, queue: Any, job: Any) -> None:
    with store.transaction() as tx:
        job.ack(tx=tx)
        queue.enqueue("new", tx=tx)
        queue.enqueue("new", tx=tx)


# Each operation, and its effect on the number of jobs per state.
OPERATIONS: dict[str, tuple[Callable[..., object], dict[str, int]]] = {
    "enqueue": (lambda store, queue, job: queue.enqueue("new", group="tenant", unique_key="key"), {"pending": 1}),
    "enqueue_many": (lambda store, queue, job: queue.enqueue_many(["new"] * 5), {"pending": 5}),
    "claim_batch": (lambda store, queue, job: queue.claim_batch("worker", 5), {"pending": -5, "processing": 5}),
    "ack": (lambda store, queue, job: job.ack(), {"processing": -1}),
    "retry": (lambda store, queue, job: job.retry("error"), {"pending": 1, "processing": -1}),
    "fail": (lambda store, queue, job: job.fail("error"), {"dead": 1, "processing": -1}),
    "redrive": (lambda store, queue, job: queue.redrive(where=rota.DeadLetterFilter()), {"pending": 5, "dead": -5}),
    "transaction": (ack_and_enqueue, {"pending": 2, "processing": -1}),
}


def is_caused_by_interrupt(error: BaseException | None) -> bool:
    """A driver's interrupted cleanup code may raise another exception in place of the interrupt."""
    return error is not None and (isinstance(error, KeyboardInterrupt) or is_caused_by_interrupt(error.__context__))


def is_interrupted(operation: Callable[[], object], delay: float) -> bool:
    try:
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        signal.setitimer(signal.ITIMER_REAL, delay)
        operation()
        signal.signal(signal.SIGALRM, signal.SIG_IGN)
    except BaseException as error:
        if not is_caused_by_interrupt(error):
            raise
        return True
    signal.setitimer(signal.ITIMER_REAL, 0)
    return False


def run_stress_test(url: str, interrupts_per_operation: int) -> None:
    sys.unraisablehook = lambda unraisable: None  # Some signals arrive in finalizers.
    observer, store = rota.open(url), rota.open(url)
    expected = {}
    for name, (operation, effect) in OPERATIONS.items():
        max_delay, interrupts = 0.002, 0
        while interrupts < interrupts_per_operation:
            queue = store.queue(f"{name} {len(expected)}")
            queue.enqueue_many([rota.JobSpec("dead", expires=-1)] * 5 + ["live"] * 6)
            queue.sweep_expired()
            expected[queue.name] = [INITIAL_STATES + Counter(effect)]
            # Adapt the delay to this machine, so that signals arrive throughout the operation.
            if not is_interrupted(partial(operation, store, queue, queue.claim_one()), random.uniform(1e-6, max_delay)):
                max_delay *= 0.7
                continue
            max_delay *= 1.1
            interrupts += 1
            expected[queue.name].append(INITIAL_STATES)
            if url.startswith("sqlite"):
                with ThreadPoolExecutor() as other_thread:
                    other_thread.submit(store.queue("probe").enqueue, "no lock was leaked").result()
            else:
                # The interrupt may have cost the store a connection, which would also delay its `close`.
                threading.Thread(target=store.close, daemon=True).start()
                store = rota.open(url)
    for queue_name, outcomes in expected.items():
        assert Counter(job.state for job in observer.queue(queue_name).jobs()) in outcomes, queue_name


@pytest.mark.parametrize("interrupts_per_operation", [1, pytest.param(6, marks=pytest.mark.long)])
@pytest.mark.parametrize("engine", ["sqlite", "postgres", "valkey"])
def test_interrupted_operations_are_atomic(
    engine: str, interrupts_per_operation: int, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    if engine == "sqlite":
        url = f"sqlite:///{tmp_path}/rota.db?durability=normal"
        interrupts_per_operation *= 10
    else:
        url = request.getfixturevalue(f"{engine}_url")

    Fork(run_stress_test, url, interrupts_per_operation).finish()


def interrupt_at_lock(number: int) -> None:
    """Raise where a signal handler could: after a `Condition` takes its lock, and before the `with` block begins."""
    acquisitions = itertools.count()

    def profile(frame: FrameType, event: str, arg: object) -> None:
        is_acquired = event == "c_return" and frame.f_code is threading.Condition.__enter__.__code__
        if is_acquired and next(acquisitions) == number:
            raise KeyboardInterrupt

    sys.setprofile(profile)


def leak_each_lock(url: str) -> None:
    def send(store: rota.Store) -> None:
        with store.transaction() as tx:
            store.queue("mail").enqueue("first", tx=tx)
        store.queue("mail").enqueue("second")

    for number in itertools.count():
        store = None
        interrupt_at_lock(number)
        try:
            send(store := rota.open(url))
        except KeyboardInterrupt:
            send(store := store or rota.open(url))
            store.close()
        else:
            assert number, "the driver's pool no longer uses a Condition"
            return


@pytest.mark.long
def test_an_interrupt_that_leaks_a_lock_of_the_pool_leaves_the_process_usable(postgres_url: str) -> None:
    Fork(leak_each_lock, postgres_url).finish()

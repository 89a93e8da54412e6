"""A slow write shortens Python's switch interval, and nothing else does."""

import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.engines.sqlite import connection, external, gil, transaction
from rota.testing import ManualClock
from support import forks
from support.sqlite import writer_of

APPLICATION_INTERVAL = 0.0035
SHORT = gil.SHORT_INTERVAL_MICROSECONDS


def interval() -> int:
    return round(sys.getswitchinterval() * 1e6)


@pytest.fixture(autouse=True)
def original() -> Iterator[int]:
    default = sys.getswitchinterval()
    sys.setswitchinterval(APPLICATION_INTERVAL)
    yield interval()
    sys.setswitchinterval(default)


@pytest.fixture(autouse=True)
def stopwatch(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    """The clock that times writes."""
    clock = ManualClock(0)
    for module in (connection, external, gil, transaction):
        monkeypatch.setattr(module, "monotonic", clock.now)
    return clock


def slow_down(
    driver: sqlite3.Connection, stopwatch: ManualClock, on_fifth: Callable[[], object] = lambda: None
) -> list[int]:
    """Make each payload take a second to insert, and collect the interval at each."""
    seen = []

    def trace(sql: str) -> None:
        if sql.startswith("INSERT INTO rota_payloads"):
            stopwatch.advance(1)
            seen.append(interval())
            if len(seen) == 5:
                on_fifth()

    driver.set_trace_callback(trace)
    return seen


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("way", ["alone", "store transaction", "own connection"])
def test_the_interval_is_short_for_the_rest_of_a_slow_write(
    store: rota.Store, queue: Any, path: Path, stopwatch: ManualClock, original: int, way: str, fails: bool
) -> None:
    jobs = list(range(200))
    with closing(sqlite3.connect(path)) as own:
        if fails:
            own.execute("CREATE UNIQUE INDEX no_duplicates ON rota_payloads (payload)")
            jobs.append(0)
        seen = slow_down(own if way == "own connection" else writer_of(store), stopwatch)
        blocks: Any = {"alone": nullcontext(), "store transaction": store.transaction(), "own connection": own}
        with pytest.raises(rota.RotaError) if fails else nullcontext(), blocks[way] as tx:
            queue.enqueue_many(jobs, tx=tx)
            assert interval() == original

    assert (seen[0], set(seen[100:]), interval()) == (original, {SHORT}, original)
    assert [job.payload for job in queue.claim_batch("worker", 200)] == ([] if fails else jobs)


def test_a_transaction_of_short_writes_is_slow_as_a_whole(
    store: rota.Store, queue: Any, stopwatch: ManualClock, original: int
) -> None:
    seen = slow_down(writer_of(store), stopwatch)
    with store.transaction() as tx:
        queue.enqueue(1, tx=tx)
        queue.enqueue(2, tx=tx)
    queue.enqueue(3)
    assert seen == [original, SHORT, original]


def test_a_claim_can_become_slow_while_it_reads_rows(
    store: rota.Store, queue: Any, stopwatch: ManualClock, original: int
) -> None:
    seen = []

    def decode(text: bytes) -> str:
        if text == b'"payload"':
            stopwatch.advance(1)
            seen.append(interval())
        return text.decode()

    queue.enqueue_many(["payload"] * 3)
    writer_of(store).text_factory = decode
    queue.claim_batch("worker", 3)
    assert (seen, interval()) == ([original, SHORT, SHORT], original)


def test_any_interval_is_restored_exactly_and_none_is_lengthened(
    store: rota.Store, queue: Any, stopwatch: ManualClock
) -> None:
    seen = slow_down(writer_of(store), stopwatch)
    for microseconds in (5, *range(90, 130)):
        sys.setswitchinterval((microseconds + 0.5) / 1e6)
        queue.enqueue_many([1, 2])
        assert (seen[-1], interval()) == (min(microseconds, SHORT), microseconds)


@pytest.mark.parametrize("count", [5, 9])
def test_an_interval_that_is_set_during_the_write_stays(
    store: rota.Store, queue: Any, stopwatch: ManualClock, count: int
) -> None:
    slow_down(writer_of(store), stopwatch, lambda: sys.setswitchinterval(0.02))
    queue.enqueue_many(range(count))
    assert interval() == 20_000


def test_slow_writes_to_two_stores_can_overlap(
    store: rota.Store, queue: Any, tmp_path: Path, stopwatch: ManualClock, original: int
) -> None:
    with rota.open(f"sqlite:///{tmp_path}/other.db") as other:
        inner = slow_down(writer_of(other), stopwatch)
        outer = slow_down(writer_of(store), stopwatch, lambda: other.queue("mail").enqueue(1))
        queue.enqueue_many(range(9))
    assert (inner, outer, interval()) == ([SHORT], [original] + 8 * [SHORT], original)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_that_is_forked_during_a_slow_write_has_the_original_interval(
    queue: Any, path: Path, stopwatch: ManualClock, original: int
) -> None:
    children = []

    def check() -> None:
        assert interval() == original

    with closing(sqlite3.connect(path)) as own:
        own.set_trace_callback(lambda sql: stopwatch.advance(1))
        own.create_function("fork", 0, lambda: children.append((interval(), forks.fork(check))))
        own.execute("CREATE TEMP TRIGGER forks AFTER INSERT ON rota_payloads BEGIN SELECT fork(); END")
        queue.enqueue(1, tx=own)
    ((in_parent, pid),) = children
    assert in_parent == SHORT
    forks.join(pid)

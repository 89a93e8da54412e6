"""What wakes calls that wait for a job, on every engine. Contract: Q16."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

import rota
from engines.sqlite.test_forks import fork, join
from rota.core.notifier import LoopWaiter, ThreadWaiter
from rota.engines.sqlite import mailbox
from support.wait import FOREVER, PATIENCE, until

InThread = Callable[..., Future[Any]]


@pytest.fixture
def in_thread() -> Iterator[InThread]:
    """Runs a call in a thread and returns its future."""
    with ThreadPoolExecutor() as threads:
        yield threads.submit


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The addresses of calls that have looked at the store, and now wait."""
    found = []
    for kind in (ThreadWaiter, LoopWaiter):

        def wait(waiter: Any, seconds: float, wait: Any = kind.wait) -> Any:
            found.append(waiter.address)
            return wait(waiter, seconds)

        monkeypatch.setattr(kind, "wait", wait)
    return found


def set_polling(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    for module in ("inspecting", "inspecting_async"):
        monkeypatch.setattr(f"rota.client.{module}._FIRST_LOOK", seconds)
        monkeypatch.setattr(f"rota.client.{module}._LONGEST_PAUSE", seconds)


def in_transaction(store: Any, job: Any) -> None:
    with store.transaction() as tx:
        job.ack(tx=tx)


ENDS: list[Callable[..., object]] = [
    lambda store, queue, job: job.ack(),
    lambda store, queue, job: job.ack(17),
    lambda store, queue, job: job.fail("no"),
    lambda store, queue, job: queue.cancel(job.id),
    lambda store, queue, job: queue.ack_batch([job], "worker"),
    lambda store, queue, job: queue.ack_batch([job.id], "worker"),
    lambda store, queue, job: in_transaction(store, job),
]


@pytest.mark.parametrize("keep_done", [0, 60])
def test_the_end_of_a_job_wakes_calls_in_other_stores(
    open_store: Callable[..., Any],
    url: str,
    in_thread: InThread,
    pauses: list[Any],
    monkeypatch: pytest.MonkeyPatch,
    keep_done: int,
) -> None:
    set_polling(monkeypatch, FOREVER)
    monkeypatch.setattr(mailbox, "_LIST_EVERY", 0)
    store, other = open_store(url=url), open_store(url=url)
    queue = other.queue("mail")
    for end in ENDS:
        job_id = store.queue("mail").enqueue("x", keep_done=keep_done)
        job = queue.claim_one("worker")
        if not keep_done:
            # On PostgreSQL, only polling finds the end of a job without a result or progress.
            job.progress(0.5)
            assert job.heartbeat()
        records = in_thread(list, store.queue("mail").watch(job_id))
        until(lambda job_id=job_id: job_id in pauses)

        end(other, queue, job)

        assert records.result(PATIENCE)[0].state == "processing"


def test_progress_wakes_calls_in_other_stores(
    open_store: Callable[..., Any],
    url: str,
    in_thread: InThread,
    pauses: list[Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_polling(monkeypatch, FOREVER)
    monkeypatch.setattr(mailbox, "_LIST_EVERY", 0)
    store, other = open_store(url=url), open_store(url=url)
    job_id = store.queue("mail").enqueue("x")
    job = other.queue("mail").claim_one("worker")
    records = store.queue("mail").watch(job_id)
    assert next(records).progress is None
    for done in (0.25, 0.5):
        pauses.clear()
        record = in_thread(next, records)
        until(lambda: job_id in pauses)
        job.progress(done)
        assert job.heartbeat()
        assert record.result(PATIENCE).progress == (done, "")


def test_the_end_is_found_if_its_wake_up_is_lost(
    open_store: Callable[..., Any], url: str, in_thread: InThread, pauses: list[Any]
) -> None:
    store = open_store(url=url)
    queue = store.queue("mail")
    store.session.notifier.wake = store.session.notifier.wake_local_jobs = lambda *addresses: None
    job_id = queue.enqueue("x", keep_done=60)
    result = in_thread(queue.result, job_id, wait=PATIENCE)
    until(lambda: job_id in pauses)

    assert queue.claim_one().ack(17)

    assert result.result(PATIENCE / 2) == 17


@pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)
@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_a_call_waits_while_the_process_forks(url: str, in_thread: InThread, pauses: list[Any]) -> None:
    """The child can wait, too, and end the job for which its parent waits."""
    with rota.open(url) as store:
        queue = store.queue("mail", keep_done=60)
        first, second = queue.enqueue_many([1, 2])
        result = in_thread(queue.result, first, wait=PATIENCE)
        until(lambda: first in pauses)

        def child() -> None:
            assert queue.claim_one().ack("from the child")  # type: ignore[union-attr]
            assert queue.result(second, wait=PATIENCE) == "from the parent"

        running = fork(child)
        assert result.result(PATIENCE) == "from the child"
        assert queue.claim_one(wait=PATIENCE).ack("from the parent")  # type: ignore[union-attr]
        join(running)

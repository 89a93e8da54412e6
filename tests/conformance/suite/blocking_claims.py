"""Blocking claims, notifications and closing a store."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from concurrent.futures import wait
from typing import Any

import pytest

import rota.errors
from conformance.suite.fixtures import TIMEOUT
from rota import JobSpec
from rota.errors import RotaError, StoreClosed
from rota.testing.clock import ManualClock


def test_blocking_claim_wakes_on_enqueue(queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: X7."""
    claim = in_thread(queue.claim_one, wait=TIMEOUT)
    wait([claim], timeout=0.05)
    queue.enqueue("first")
    assert claim.result(TIMEOUT).payload == "first"

    batch = in_thread(queue.claim_batch, "worker", 5, wait=TIMEOUT)
    wait([batch], timeout=0.05)
    queue.enqueue("second")
    assert [job.payload for job in batch.result(TIMEOUT)] == ["second"]


def test_blocking_claim_wakes_on_enqueue_from_another_store(
    open_store: Callable[..., Any], queue: Any, in_thread: Callable[..., Any]
) -> None:
    """Contract: X7."""
    claim = in_thread(queue.claim_one, wait=TIMEOUT)
    wait([claim], timeout=0.05)

    open_store().queue("mail").enqueue("x")

    assert claim.result(TIMEOUT).payload == "x"


def test_blocking_claim_wakes_on_commit(store: Any, queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: X1, X7."""
    with store.transaction() as tx:
        queue.enqueue("x", tx=tx)
        claim = in_thread(queue.claim_one, wait=TIMEOUT)
        wait([claim], timeout=0.05)
        assert not claim.done()

    assert claim.result(TIMEOUT).payload == "x"


def test_blocking_claim_wakes_when_a_group_has_capacity(store: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: L3, X7."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue_many([JobSpec(1, group="a"), JobSpec(2, group="a")])
    job = queue.claim_one()
    claim = in_thread(queue.claim_one, wait=TIMEOUT)
    wait([claim], timeout=0.05)

    assert job.ack()

    assert claim.result(TIMEOUT).payload == 2


def test_blocking_claim_notices_a_clock_that_jumps(
    open_store: Callable[..., Any], clock: ManualClock, in_thread: Callable[..., Any]
) -> None:
    """A clock that is only a function wakes nobody. Contract: C3, X7."""
    queue = open_store(clock=clock.now).queue("mail")
    queue.enqueue("later", delay=3600)
    claim = in_thread(queue.claim_one, wait=2 * TIMEOUT)
    wait([claim], timeout=0.05)

    clock.advance(3600)

    assert claim.result(TIMEOUT).payload == "later"


# Notifications


def test_notification_reaches_every_listener(open_store: Callable[..., Any], store: Any) -> None:
    """Once, in order, and without replay. Contract: X6."""
    store.notify("news", "too early")
    listeners = [store.listen("news", timeout=TIMEOUT), open_store().listen("news", timeout=TIMEOUT)]
    weather = store.listen("weather", timeout=TIMEOUT)

    for payload in ("first", None, "é😀", "x" * 2_000_000):
        store.notify("news", payload)
    store.notify("weather", "sunny")

    for listener in listeners:
        assert [next(listener) for _ in range(4)] == ["first", None, "é😀", "x" * 2_000_000]
    assert next(weather) == "sunny"


def test_notification_in_a_transaction_is_sent_at_its_commit(store: Any) -> None:
    """Contract: X1, X6."""
    listener = store.listen("news", timeout=TIMEOUT)

    with store.transaction() as tx:
        tx.notify("news", "undone")
        tx.rollback()
    with store.transaction() as tx:
        tx.notify("news", "done")

    assert next(listener) == "done"


def test_listener_ends_after_its_timeout(store: Any) -> None:
    """Contract: X6."""
    assert list(store.listen("news", timeout=0.05)) == []


def test_notification_is_text(store: Any) -> None:
    """Contract: X6."""
    with pytest.raises(TypeError, match="payload must be a str"):
        store.notify("news", {"a": 1})


# Closing and errors


def test_closing_a_store_interrupts_blocking_calls(store: Any, queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: X8."""
    calls = [in_thread(queue.claim_one, wait=TIMEOUT), in_thread(next, store.listen("news"))]
    wait(calls, timeout=0.05)

    store.close()

    for call in calls:
        with pytest.raises(StoreClosed):
            call.result(TIMEOUT / 2)


def test_closed_store_rejects_all_calls(open_store: Callable[..., Any], store: Any, queue: Any) -> None:
    """Its jobs and other open stores are unaffected. Contract: X8, E."""
    other = open_store()
    queue.enqueue("x")
    job = queue.claim_one()

    store.close()
    store.close()

    for call in (
        *(lambda: queue.enqueue("y"), queue.claim_one, job.ack, queue.jobs, queue.stats, store.queues),
        *(lambda: store.queue("mail"), lambda: store.notify("news"), lambda: store.listen("news")),
        store.transaction().__enter__,
    ):
        with pytest.raises(StoreClosed):
            call()
    assert [job.payload for job in other.queue("mail").jobs()] == ["x"]


def test_all_errors_derive_from_rota_error(store: Any) -> None:
    """Contract: E."""
    errors = [error for _, error in inspect.getmembers(rota.errors, inspect.isclass) if error.__module__ == "rota"]

    assert len(errors) > 10
    assert all(issubclass(error, RotaError) for error in errors)

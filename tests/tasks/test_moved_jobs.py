"""A `Result` that misses its job finds it by its ID and task name. Contract: Q16."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import rota
from rota.client._async import runtime as async_runtime
from rota.client._async import watching as async_watching
from rota.client._sync import runtime, watching, workflows
from rota.testing import ManualClock
from support.wait import WAIT_TIMEOUT

PAID = rota.Signal("paid", bool)


class Shop:
    """An app with two queues, whose handles are used through the sync or the async API."""

    def __init__(self, store: rota.Store, is_async: bool) -> None:
        self.store, self.app, self.is_async = store, rota.App(store), is_async
        self.app.queue("vip")

        @self.app.task(name="order")
        def order(waits: bool = False) -> bool:
            rota.current_job().emit("begun")
            return not waits or bool(rota.current_job().receive(PAID, timeout=3_600))

        self.order = order

    def move(self, job_id: int) -> None:
        self.store.queue().update([job_id], move_to="vip")

    def call(self, result: rota.Result[Any], method: str, *args: Any) -> Any:
        async def call() -> Any:
            value = getattr(result, f"a{method}")(*args)
            return [each async for each in value] if inspect.isasyncgen(value) else await value

        value = asyncio.run(call()) if self.is_async else getattr(result, method)(*args)
        return list(value) if isinstance(value, Iterator) else value

    def in_transaction(self, enqueue: bool, method: str, *args: Any, job_id: int = 0) -> tuple[int, bool]:
        """Call a method with `tx=`, for a given job or for one that the transaction routes to the other queue."""
        routed = self.order.using(queue="vip")

        async def call() -> tuple[int, bool]:
            async with self.store.as_async().transaction() as tx:
                id = (await routed.using(tx=tx).aenqueue(True)).id if enqueue else job_id
                return id, await getattr(self.order.get_result(id), f"a{method}")(*args, tx=tx)

        if self.is_async:
            return asyncio.run(call())
        with self.store.transaction() as tx:
            id = routed.using(tx=tx).enqueue(True).id if enqueue else job_id
            return id, getattr(self.order.get_result(id), method)(*args, tx=tx)


@pytest.fixture(params=["sync", "async"])
def shop(url: str, request: pytest.FixtureRequest) -> Iterator[Shop]:
    with rota.open(url) as store:
        yield Shop(store, request.param == "async")


@pytest.fixture(params=["moved", "routed"])
def stray(shop: Shop, request: pytest.FixtureRequest) -> Callable[..., rota.Result[bool]]:
    """Enqueue a job, and return a handle that expects it in the wrong queue."""

    def enqueue(*args: Any) -> rota.Result[bool]:
        if request.param == "routed":
            return shop.order.get_result(shop.order.using(queue="vip").enqueue(*args).id)
        result = shop.order.enqueue(*args)
        shop.move(result.id)
        return result

    return enqueue


def test_every_method_finds_the_job(shop: Shop, stray: Callable[..., rota.Result[bool]]) -> None:
    get, record, watch, stream = (stray() for _ in range(4))
    early, late, cancelled = (stray(True) for _ in range(3))

    assert shop.call(early, "send", PAID, True)
    assert shop.call(cancelled, "cancel")
    shop.app.drain()
    assert shop.call(late, "send", PAID, True)
    assert not shop.call(late, "send", PAID, False)
    shop.app.drain()

    assert [shop.call(result, "get", 0) for result in (get, early, late)] == [True] * 3
    assert shop.call(record, "record").queue == "vip"
    assert [record.state for record in shop.call(watch, "watch")] == ["done"]
    assert [entry.value for entry in shop.call(stream, "stream")] == ["begun"]
    assert shop.store.get_job(cancelled.id) is None


@pytest.mark.parametrize("is_uncommitted", [False, True])
def test_a_transaction_finds_the_job(shop: Shop, engine: str, is_uncommitted: bool) -> None:
    is_uncommitted &= engine in ("sqlite", "postgresql")  # Other transactions cannot read their own jobs.
    first, second = (0 if is_uncommitted else shop.order.using(queue="vip").enqueue(True).id for _ in range(2))

    paid, is_sent = shop.in_transaction(is_uncommitted, "send", PAID, True, job_id=first)
    cancelled, is_cancelled = shop.in_transaction(is_uncommitted, "cancel", job_id=second)
    shop.app.drain()

    assert (is_sent, is_cancelled) == (True, True)
    assert shop.order.get_result(paid).get(0)
    assert shop.store.get_job(cancelled) is None


@pytest.mark.parametrize(("method", "args"), [("get", [WAIT_TIMEOUT]), ("watch", [])])
def test_a_wait_follows_a_move(shop: Shop, monkeypatch: pytest.MonkeyPatch, method: str, args: list[Any]) -> None:
    result, module = shop.order.enqueue(), async_watching if shop.is_async else watching
    wait_for_change = module.wait_for_change

    def move_first(*args: Any) -> Any:
        shop.move(result.id)
        shop.store.queue("vip").claim_one().ack(True)
        return wait_for_change(*args)

    monkeypatch.setattr(module, "wait_for_change", move_first)
    value = shop.call(result, method, *args)

    assert value is True if method == "get" else [record.state for record in value] == ["pending", "done"]


@pytest.mark.parametrize("shop", ["sync"], indirect=True)
@pytest.mark.parametrize(("method", "args"), [("cancel", []), ("send", [PAID, True])])
def test_a_write_follows_a_move_just_after_its_read(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, method: str, args: list[Any]
) -> None:
    result, get_recipient = shop.order.get_result(shop.order.enqueue(True).id), workflows.get_recipient
    monkeypatch.setattr(workflows, "get_recipient", lambda *args: (get_recipient(*args), shop.move(result.id))[0])

    assert shop.call(result, method, *args)


def test_a_search_keeps_to_the_task_and_to_a_named_queue(shop: Shop) -> None:
    own = shop.order.using(queue="vip").enqueue(True).id
    foreign = shop.store.queue("vip").enqueue({}, name="refund")
    confined = shop.order.using(queue="default").using(priority=1).get_result(own)

    for result in confined, shop.order.get_result(foreign):
        assert not any(shop.call(result, *call) for call in (["record"], ["watch"], ["cancel"], ["send", PAID, True]))
        for call in ["get", 0], ["stream"]:
            with pytest.raises(ValueError, match="this task has no job") as raised:
                shop.call(result, *call)
            assert ("omit using(queue=...)" in str(raised.value)) == (result is confined)
    assert shop.store.queue("vip").stats().pending == 2


@pytest.mark.parametrize("is_from_id", [False, True])
def test_a_handle_that_does_not_miss_makes_no_extra_call(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, is_from_id: bool
) -> None:
    done, paid = shop.order.enqueue(), shop.order.enqueue(True)
    shop.app.drain()
    paid.send(PAID, True)
    if is_from_id:
        done, paid = shop.order.get_result(done.id), shop.order.get_result(paid.id)
    calls, module = [], async_runtime if shop.is_async else runtime
    call = module.call
    monkeypatch.setattr(module, "call", lambda *args: calls.append(args[1]) or call(*args))

    def count(*args: Any) -> int:
        calls.clear()
        shop.call(*args)
        return len(calls)

    assert (count(done, "record"), count(done, "cancel")) == (1, 2)
    assert [count(done, "get", 0), count(done, "watch")] == [1 + is_from_id] * 2
    assert [count(result, "send", PAID, True) for result in (paid, done)] == [2 + is_from_id, 3 + is_from_id]


@pytest.mark.long
def test_partitioned_queues_with_the_same_id_are_not_confused(valkey_url: str) -> None:
    with rota.open(valkey_url, clock=ManualClock()) as store:
        app = rota.App(store)
        task = app.task(name="mail")(lambda: None)
        for name in "ab":
            app.queue(name, partitions=2)
        first, second = (task.using(queue=name, group="acme").enqueue() for name in "ab")
        assert first.id == second.id

        with pytest.raises(ValueError, match=r"exists in the queues \['a', 'b'\]: use task.using"):
            task.get_result(first.id).cancel()
        assert [first.cancel(), first.cancel(), first.record()] == [True, False, None]
        assert second.record()

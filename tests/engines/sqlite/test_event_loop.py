"""A lock timeout says so if the call blocked an event loop, and only then."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy.ext.asyncio import create_async_engine

import rota
from support.sqlite import OpenStore

ADVICE = "blocked the event loop"
WRITES: dict[str, Callable[[Any], Any]] = {
    "enqueue": lambda store: store.queue("mail").enqueue(1),
    "enqueue_many": lambda store: store.queue("mail").enqueue_many([1, 2]),
    "claim": lambda store: store.queue("mail").claim_one(),
    "notify": lambda store: store.notify("prices", "tea"),
}


@pytest.fixture
def store(open_store: OpenStore) -> rota.Store:
    store = open_store(busy_timeout=0.01)
    store.queue("mail").enqueue(0)
    return store


@pytest.fixture
def holder(store: rota.Store, path: Path) -> Iterator[sqlite3.Connection]:
    """Another connection, which holds the write lock."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        yield connection


def message_of(call: Callable[..., object], *args: Any) -> str:
    with pytest.raises(rota.EngineBusy) as raised:
        call(*args)
    return str(raised.value)


async def on_loop(call: Callable[..., object], *args: Any) -> str:
    return message_of(call, *args)


@pytest.mark.parametrize("remedy", ["aenqueue", "store.as_async()", "a thread"])
def test_following_the_advice_lets_the_other_request_commit(
    store: rota.Store, open_store: OpenStore, holder: sqlite3.Connection, remedy: str
) -> None:
    patient = open_store()
    impatient_task, task = (rota.App(each).by_name("greet", queue="mail") for each in (store, patient))
    remedies: dict[str, Callable[[], Any]] = {
        "aenqueue": task.aenqueue,
        "store.as_async()": lambda: patient.as_async().queue("mail").enqueue(1),
        "a thread": lambda: asyncio.to_thread(task.enqueue),
    }

    async def view() -> None:
        asyncio.get_running_loop().call_soon(holder.execute, "COMMIT")
        assert remedy in message_of(impatient_task.enqueue).partition(ADVICE)[2]
        await remedies[remedy]()

    asyncio.run(view())

    assert len(list(store.queue("mail").jobs())) == 2


@pytest.mark.usefixtures("holder")
@pytest.mark.parametrize("write", WRITES.values(), ids=list(WRITES))
def test_only_sync_calls_on_a_loop_get_the_advice(store: rota.Store, write: Callable[[Any], Any]) -> None:
    async def view() -> None:
        assert message_of(write, store).count(ADVICE) == 1
        assert ADVICE not in await asyncio.to_thread(message_of, write, store)
        with pytest.raises(rota.EngineBusy) as raised:
            await write(store.as_async())
        assert ADVICE not in str(raised.value)

    asyncio.run(view())
    assert ADVICE not in message_of(write, store)


def test_lock_held_by_a_store_transaction(store: rota.Store) -> None:
    def begin() -> None:
        with store.transaction():
            pass

    async def other_request() -> None:
        async with store.as_async().transaction():
            await barrier.wait()
            await barrier.wait()

    async def view() -> None:
        other = asyncio.create_task(other_request())
        await barrier.wait()
        assert ADVICE in message_of(store.queue("mail").enqueue, 1)
        assert ADVICE in message_of(begin)
        await barrier.wait()
        await other

    barrier = asyncio.Barrier(2)
    asyncio.run(view())


@pytest.mark.usefixtures("holder")
def test_callers_that_share_a_commit_get_their_own_advice(store: rota.Store) -> None:
    task = rota.App(store).by_name("greet", queue="mail")

    async def view() -> None:
        others = asyncio.gather(*(task.aenqueue() for _ in range(20)), return_exceptions=True)
        await asyncio.sleep(0)
        assert message_of(task.enqueue).count(ADVICE) == 1
        assert all(isinstance(error, rota.EngineBusy) and ADVICE not in str(error) for error in await others)

    asyncio.run(view())


@pytest.mark.parametrize("is_async", [False, True])
def test_only_async_tasks_run_on_the_workers_loop(store: rota.Store, path: Path, is_async: bool) -> None:
    app, messages = rota.App(store), list[str]()

    def work() -> None:
        with closing(sqlite3.connect(path, isolation_level=None)) as holder:
            holder.execute("BEGIN IMMEDIATE")
            messages.append(message_of(store.queue("mail").enqueue, 1))

    async def async_work() -> None:
        work()

    app.task(name="work")(async_work if is_async else work).enqueue()
    app.drain()

    assert [ADVICE in message for message in messages] == [is_async]


@pytest.mark.usefixtures("holder")
def test_sync_connection_blocks_the_loop(store: rota.Store, path: Path) -> None:
    with closing(sqlite3.connect(path, timeout=0.01)) as connection:
        assert ADVICE in asyncio.run(on_loop(lambda: store.queue("mail").enqueue(1, tx=connection)))


@pytest.mark.usefixtures("holder")
def test_async_connection_does_not_block_the_loop(store: rota.Store, path: Path) -> None:
    async def view() -> None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{path}", connect_args={"timeout": 0.01})
        async with engine.connect() as connection:
            with pytest.raises(rota.EngineBusy) as direct:
                await store.as_async().queue("mail").enqueue(1, tx=connection)
            with pytest.raises(rota.EngineBusy) as bridged:
                await connection.run_sync(lambda sync: store.queue("mail").enqueue(1, tx=sync))
        await engine.dispose()
        assert ADVICE not in f"{direct.value} {bridged.value}"

    asyncio.run(view())

"""Transactions: what belongs to them, and calls that would bypass them. Contract: X1, X3."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.errors import TransactionError

BYPASSES = [
    lambda store, job: store.queue("mail").enqueue(1),
    lambda store, job: store.queue("mail").enqueue_many([1]),
    lambda store, job: store.queue("mail").claim_one(),
    lambda store, job: store.queue("mail").claim_batch("worker", 1, wait=60),
    lambda store, job: job.ack(),
    lambda store, job: job.heartbeat(),
    lambda store, job: store.queue("mail").heartbeat_batch([job]),
    lambda store, job: store.queue("mail").ack_batch([job], "worker"),
    lambda store, job: store.queue("mail").cancel(1),
    lambda store, job: store.queue("mail").pause(),
    lambda store, job: store.queue("mail").sweep_expired(),
    lambda store, job: store.queue("mail").purge(),
    lambda store, job: store.queue("mail").redrive([1]),
    lambda store, job: store.transport("events").claim(),
    lambda store, job: store.configure("mail", on_dead="pause"),
    lambda store, job: store.notify("news"),
    lambda store, job: store.transaction().__enter__(),
    lambda store, job: store.close(),
]


@pytest.mark.parametrize("call", BYPASSES)
def test_a_write_or_claim_without_tx_is_refused_inside_a_transaction(store: Any, queue: Any, call: Any) -> None:
    queue.enqueue("x")
    job = queue.claim_one()

    with store.transaction(), pytest.raises(TransactionError, match="pass tx="):
        call(store, job)

    assert job.ack()


def test_reads_and_other_stores_are_free_inside_a_transaction(open_store: Any, store: Any, queue: Any) -> None:
    with store.transaction():
        assert queue.jobs() == []
        other = open_store(url="memory://").queue("mail")
        other.enqueue("x")
        assert other.claim_one().ack()


def test_a_thread_of_its_own_does_not_belong_to_the_transaction() -> None:
    """It waits for the transaction, like every other thread. Contract: X2."""
    with rota.open("memory://") as store:
        thread = threading.Thread(target=store.queue("mail").enqueue, args=["x"])
        with store.transaction():
            thread.start()
        thread.join()
        assert len(store.queue("mail").jobs()) == 1


def test_sync_and_async_transactions_cannot_be_mixed() -> None:
    async def main() -> None:
        async with rota.aopen("memory://") as store, store.transaction() as tx:
            with rota.open("memory://") as other, pytest.raises(TypeError, match="of the other kind"):
                other.queue("mail").enqueue("x", tx=tx)

    asyncio.run(main())


def test_an_interrupted_exit_does_not_refuse_writes_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    """A signal handler can raise before the first line of ``__exit__``. Contract: C11."""
    with rota.open("memory://") as store:
        monkeypatch.setattr(rota.Transaction, "__exit__", lambda *_: None)
        with store.transaction() as tx:
            tx.enqueue("mail", "x")
        with pytest.raises(TransactionError):
            store.queue("mail").enqueue("y")

        del tx

        store.queue("mail").enqueue("z")
        assert [record.payload for record in store.queue("mail").jobs()] == ["z"]


def test_a_commit_outlasts_the_cancellation_of_its_task(tmp_path: Path) -> None:
    """Contract: C11."""
    committing, may_commit = threading.Event(), threading.Event()

    async def main() -> None:
        async with rota.aopen(f"sqlite:///{tmp_path}/test.db") as store:
            transaction = store.transaction()

            async def work() -> None:
                async with transaction as tx:
                    await tx.enqueue("mail", "x")
                    commit = tx._running.commit

                    def slow_commit(then: Any) -> None:
                        committing.set()
                        may_commit.wait()
                        commit(then)

                    tx._running.commit = slow_commit

            task = asyncio.create_task(work())
            await asyncio.to_thread(committing.wait)
            task.cancel()
            may_commit.set()
            with pytest.raises(asyncio.CancelledError):
                await task

            assert transaction.committed is True
            assert len(await store.queue("mail").jobs()) == 1

    asyncio.run(main())

"""Locks held by open transactions (X2, Q15)."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from contextvars import Context

import pytest

import rota


def test_blocked_call_proceeds_after_the_commit(store: rota.Store, queue: rota.Queue) -> None:
    queue.enqueue("x")
    job = queue.claim_one()

    with ThreadPoolExecutor(1) as pool:
        with store.transaction() as tx:
            job.retry(delay=0, tx=tx)
            cancelled = pool.submit(queue.cancel, job.id)
            assert not wait([cancelled], timeout=0.02).done
        assert cancelled.result(60)


def test_blocked_call_times_out(store: rota.Store, queue: rota.Queue) -> None:
    with ThreadPoolExecutor(1) as pool, store.transaction() as tx:
        queue.enqueue("first", unique_key="k", tx=tx)

        with pytest.raises(rota.EngineBusy, match="'k'"):
            pool.submit(queue.enqueue, "second", unique_key="k").result(60)


def test_blocked_call_yields_to_the_event_loop() -> None:
    async def main() -> None:
        async with rota.aopen("memory://") as store:
            queue = store.queue("mail")
            async with store.transaction() as tx:
                job_id = await queue.enqueue("first", unique_key="k", tx=tx)
                duplicate = asyncio.create_task(queue.enqueue("second", unique_key="k"), context=Context())
                await asyncio.sleep(0)
                assert not duplicate.done()
            assert await duplicate == job_id

    asyncio.run(main())


def test_savepoint_rollback_releases_only_its_own_locks(store: rota.Store, queue: rota.Queue) -> None:
    specs = [rota.JobSpec(key, unique_key=key) for key in ("outer", "inner")]
    queue.enqueue_many(specs)

    with ThreadPoolExecutor(1) as pool, store.transaction() as tx:
        queue.enqueue_many(specs[:1], tx=tx)
        with suppress(ZeroDivisionError), tx.savepoint():
            queue.enqueue_many(specs, tx=tx)
            raise ZeroDivisionError

        assert [job.payload for job in pool.submit(queue.claim_batch, "worker", 2).result(60)] == ["inner"]

    assert queue.claim_one().payload == "outer"

"""The enqueue path that all of an app's jobs take: run the hooks, validate every job, then write."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from rota.client._sync.batch import Batch
from rota.client._sync.enqueue import store_batch, store_jobs
from rota.client._sync.queue import Queue
from rota.client.options import JobSpec
from rota.core.models import EnqueueResult, NewJob, OnConflict, When
from rota.tasks.registry import Registry

if TYPE_CHECKING:
    from rota.client._async.batch import AsyncBatch

T = TypeVar("T")
Specs = Sequence[JobSpec[Any]]


def enqueue(
    registry: Registry, specs: Specs, tx: Any = None, on_conflict: OnConflict = "return"
) -> Sequence[EnqueueResult]:
    """Store all jobs or none, and return one result for each spec."""
    jobs = _Jobs(registry, [registry.prepare(spec) for spec in specs], on_conflict)
    return _submit(registry, jobs.write, tx)


async def aenqueue(
    registry: Registry, specs: Specs, tx: Any = None, on_conflict: OnConflict = "return"
) -> Sequence[EnqueueResult]:
    """Async version of `enqueue`."""
    store = await registry.binding.open()
    jobs = _Jobs(registry, [await registry.aprepare(spec) for spec in specs], on_conflict)
    if tx is None and registry.transactions is not None:
        return await registry.transactions.asubmit(store, _with_eager_run(registry, jobs.write))
    return await _awrite(registry, jobs.awrite, tx)


def enqueue_batch(registry: Registry, specs: Specs, then: JobSpec[Any], when: When, name: str | None, tx: Any) -> Batch:
    """Store a batch with its callback."""
    batch = _Batch(registry, [registry.prepare(spec) for spec in specs], registry.prepare(then), when, name)
    return _submit(registry, batch.write, tx)


async def aenqueue_batch(
    registry: Registry, specs: Specs, then: JobSpec[Any], when: When, name: str | None, tx: Any
) -> AsyncBatch:
    """Async version of `enqueue_batch`."""
    store = await registry.binding.open()
    members = [await registry.aprepare(spec) for spec in specs]
    batch = _Batch(registry, members, await registry.aprepare(then), when, name)
    if tx is None and registry.transactions is not None:
        write = _with_eager_run(registry, lambda ambient: batch.as_async(batch.write(ambient)))
        return await registry.transactions.asubmit(store, write)
    return await _awrite(registry, batch.awrite, tx)


class _Jobs:
    """Validated jobs, grouped by queue."""

    def __init__(self, registry: Registry, specs: Specs, on_conflict: OnConflict = "return") -> None:
        self._store = registry.binding.store
        self._queues = [registry.queue_for(spec) for spec in specs]
        self.by_queue: dict[Queue, list[NewJob]] = {}
        for queue, spec in zip(self._queues, specs, strict=True):
            self.by_queue.setdefault(queue, []).append(queue.context.new_job(spec, on_conflict))

    def write(self, tx: Any) -> list[EnqueueResult]:
        if tx is None and len(self.by_queue) > 1:
            with self._store.transaction() as own:
                return self.write(own)
        results = {queue: iter(store_jobs(queue.context, jobs, tx)) for queue, jobs in self.by_queue.items()}
        return [next(results[queue]) for queue in self._queues]

    async def awrite(self, tx: Any) -> list[EnqueueResult]:
        # Imported on first use, so that sync programs do not load asyncio.
        from rota.client._async.enqueue import store_jobs

        if tx is None and len(self.by_queue) > 1:
            async with self._store.as_async().transaction() as own:
                return await self.awrite(own)
        results = {queue: iter(await store_jobs(queue.context, jobs, tx)) for queue, jobs in self.by_queue.items()}
        return [next(results[queue]) for queue in self._queues]


class _Batch:
    """The validated members and callback of a batch."""

    def __init__(self, registry: Registry, specs: Specs, then: JobSpec[Any], when: When, name: str | None) -> None:
        callback_queue = registry.queue_for(then)
        by_queue = _Jobs(registry, specs).by_queue or {callback_queue: []}
        if len(by_queue) > 1:
            names = " and ".join(repr(queue.name) for queue in by_queue)
            raise ValueError(
                f"the jobs of a batch must share a queue, got items for {names}: route them with .using(queue=...)"
            )
        self._queue, self._jobs = by_queue.popitem()
        self._batch = callback_queue.context.new_batch(then, when, name)

    def write(self, tx: Any) -> Batch:
        return store_batch(self._queue.context, self._jobs, self._batch, tx)

    async def awrite(self, tx: Any) -> AsyncBatch:
        from rota.client._async.enqueue import store_batch

        return await store_batch(self._queue.context, self._jobs, self._batch, tx)

    def as_async(self, batch: Batch) -> AsyncBatch:
        from rota.client._async.batch import AsyncBatch

        return AsyncBatch(self._queue.context.session, batch.id, batch.queue, batch.name)


def _submit(registry: Registry, write: Callable[[Any], T], tx: Any) -> T:
    write = _with_eager_run(registry, write)
    if tx is None and registry.transactions is not None:
        return registry.transactions.submit(registry.binding.store, write)
    return write(tx)


def _with_eager_run(registry: Registry, write: Callable[[Any], T]) -> Callable[[Any], T]:
    if (eager := registry.eager) is None:
        return write

    def write_and_run(tx: Any) -> T:
        value = write(tx)
        registry.binding.store.session.on_commit(tx, eager.run, is_async=False)
        return value

    return write_and_run


async def _awrite(registry: Registry, write: Callable[[Any], Awaitable[T]], tx: Any) -> T:
    value = await write(tx)
    if registry.eager is not None and tx is None:
        await registry.eager.arun()
    elif registry.eager is not None:
        registry.binding.store.session.on_commit(tx, registry.eager.run, is_async=True)
    return value

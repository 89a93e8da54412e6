"""``Result``: what becomes of an enqueued job."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from rota.client.awaited import Awaited
from rota.core.units import Duration

if TYPE_CHECKING:
    from rota.client._async.queue import AsyncQueue
    from rota.client._sync.queue import Queue
    from rota.client.records import JobRecord
    from rota.tasks.registry import Registry
    from rota.tasks.task import TaskDefinition

R = TypeVar("R", covariant=True)


class Result(Awaited, Generic[R]):
    """An enqueued job. Each method that reads the store has an async form with an ``a`` in front."""

    __slots__ = ("_queue_name", "_registry", "_task", "id", "new")
    _advice = (
        "the job is stored, and there is nothing to await: in async code, use task.aenqueue, and result.aget for "
        "what the task returns"
    )

    def __init__(self, registry: Registry, queue: str, task: TaskDefinition | None, stored: int) -> None:
        self._registry = registry
        self._queue_name = queue
        self._task = task
        # What ``enqueueing.enqueue`` returns.
        self.id = abs(stored)
        self.new = stored > 0
        """``False`` if a job with the same key was there already."""

    def get(self, wait: Duration) -> R:
        """Wait up to ``wait`` seconds for the end of the job, and return what the task returned.

        Raises ``TimeoutError`` if it has not ended, ``rota.JobDead`` if it failed for good, and ``ValueError`` if its
        result is not kept. Contract: Q16.
        """
        try:
            result: R = self._load(self._queue().result(self.id, wait=wait))
        except ValueError as error:
            raise self._explain(error) from None
        return result

    async def aget(self, wait: Duration) -> R:
        """Do what ``get`` does."""
        try:
            result: R = self._load(await (await self._async_queue()).result(self.id, wait=wait))
        except ValueError as error:
            raise self._explain(error) from None
        return result

    def record(self) -> JobRecord | None:
        """Return the state, progress and errors of the job, or ``None`` if it is no longer stored."""
        return self._queue().get_job(self.id)

    async def arecord(self) -> JobRecord | None:
        """Do what ``record`` does."""
        return await (await self._async_queue()).get_job(self.id)

    def watch(self) -> Iterator[JobRecord]:
        """Yield the record of the job now and after each change, until the job has ended."""
        return self._queue().watch(self.id)

    async def awatch(self) -> AsyncIterator[JobRecord]:
        """Do what ``watch`` does."""
        async for record in (await self._async_queue()).watch(self.id):
            yield record

    def cancel(self) -> bool:
        """Delete the job if it waits or runs, and return whether it did."""
        return self._queue().cancel(self.id)

    async def acancel(self) -> bool:
        """Do what ``cancel`` does."""
        return await (await self._async_queue()).cancel(self.id)

    def _queue(self) -> Queue:
        return self._registry.binding.queue(self._queue_name)

    async def _async_queue(self) -> AsyncQueue:
        binding = self._registry.binding
        await binding.open()
        return binding.store.as_async().queue(self._queue_name)

    def _explain(self, error: ValueError) -> ValueError:
        """Return an error that says which option of the task keeps its results."""
        if self._task is None or self._task.keep_done:
            return error
        return ValueError(
            f"the task {self._task.name} keeps no results: annotate what it returns, or set "
            "@app.task(keep_done=3600), the seconds to keep them"
        )

    def _load(self, value: Any) -> Any:
        return value if self._task is None else self._task.parameters.load_result(value)

    def __repr__(self) -> str:
        return f"<Result of job {self.id}{'' if self._task is None else f' of {self._task.name}'}>"


class Results(list[Result[R]], Awaited):
    """What ``app.enqueue_many`` returns."""

    __slots__ = ()
    _advice = (
        "the jobs are stored, and there is nothing to await: in async code, write "
        "await asyncio.to_thread(app.enqueue_many, items)"
    )

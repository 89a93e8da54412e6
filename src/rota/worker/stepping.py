"""One job at a time, in the thread or event loop of the caller, for tests."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from rota.core.clock import monotonic
from rota.tasks.outcomes import Retry, Snooze
from rota.tasks.registry import Registry
from rota.tasks.resources import open_resources, aopen_resources, run_on_loop
from rota.worker import plan
from rota.worker.chores import make_chores
from rota.worker.failures import advise_on_unknown_name, first_frame, only_error
from rota.worker.handlers import find_handlers
from rota.worker.health import WorkerHealth
from rota.worker.loops import run_from_thread
from rota.worker.queues import Delivery, WorkedQueue
from rota.worker.tracing import trace

if TYPE_CHECKING:
    from rota.client._sync.store import Store

# See ``rota.app``.
__tracebackhide__ = True


class Stepper:
    """A worker on a store that works only while it is called."""

    def __init__(self, registry: Registry, store: Store, worker_id: str) -> None:
        self._registry = registry
        self.store = store
        self._worker_id = worker_id
        self._queues: list[WorkedQueue] = []
        self._version = (-1, 0)
        self._chores = make_chores(registry, store)
        self._runner = asyncio.Runner()
        # Several threads may step. They share the event loop.
        self._lock, self._loop_lock = threading.Lock(), threading.Lock()

    def drain(self, limit: int, *, raises: bool) -> int:
        """Handle jobs until none is ready, and return how many. With ``raises``, raise the first error of a task."""
        self._update_queues()
        if asyncio._get_running_loop() is not None:
            raise RuntimeError("step() and drain() cannot be called from a running event loop: use await app.adrain()")
        with self._resources():
            for count in range(limit):
                delivery = self._claim()
                if delivery is None:
                    return count
                result, error = None, None
                if delivery.settlement is plan.ACK:
                    delivery.started_at = monotonic()
                    try:
                        result = self._call(delivery)
                    except BaseException as raised:
                        error = raised
                failure = self._end(delivery, result, error, raises=raises)
                if failure is not None:
                    raise failure.with_traceback(first_frame(failure))
        return limit

    async def drain_async(self, limit: int, *, raises: bool) -> int:
        """Do the same on the running event loop. Sync tasks run in a thread."""
        self._update_queues()
        async with self._async_resources():
            for count in range(limit):
                delivery = await asyncio.to_thread(self._claim)
                if delivery is None:
                    return count
                result, error = None, None
                if delivery.settlement is plan.ACK:
                    delivery.started_at = monotonic()
                    try:
                        result = await self._call_in_context(delivery)
                    except BaseException as raised:
                        error = raised
                failure = await asyncio.to_thread(self._end, delivery, result, error, raises=raises)
                if failure is not None:
                    raise failure.with_traceback(first_frame(failure))
        return limit

    # -- Resources -----------------------------------------------------------------------------------------------------

    @contextmanager
    def _resources(self) -> Iterator[None]:
        token = run_on_loop.set(self._run)
        try:
            with open_resources(self._registry.all_resources()):
                yield
        finally:
            run_on_loop.reset(token)

    @asynccontextmanager
    async def _async_resources(self) -> AsyncIterator[None]:
        token = run_on_loop.set(run_from_thread(asyncio.get_running_loop()))
        try:
            async with aopen_resources(self._registry.all_resources()):
                yield
        finally:
            run_on_loop.reset(token)

    def _run(self, coroutine: Any) -> Any:
        with self._loop_lock:
            return self._runner.run(coroutine)

    # -- Jobs ----------------------------------------------------------------------------------------------------------

    def _claim(self) -> Delivery | None:
        """Claim a job. If there is none, do what a worker does besides its jobs, and look again."""
        delivery = self._claim_now()
        if delivery is None:
            for queue in self._queues:
                queue.sweep()
            for chore in self._chores:
                while not chore():
                    pass
            delivery = self._claim_now()
        return delivery

    def _claim_now(self) -> Delivery | None:
        """Claim a job. Its queue is the last one to be looked at in the next step."""
        for queue in list(self._queues):
            for delivery in queue.claim(1):
                with self._lock:
                    if queue in self._queues:
                        self._queues.remove(queue)
                        self._queues.append(queue)
                return delivery
        return None

    def _update_queues(self) -> None:
        """Notice new tasks. The numbers of the queues stay."""
        self._registry.import_modules()
        version = self._registry.version, len(self.store.session.outboxes)
        if version == self._version:
            return
        known = {queue.name: queue for queue in self._queues}
        queues = [
            WorkedQueue(handlers, self.store, self._worker_id) for handlers in find_handlers(self._registry, self.store)
        ]
        for queue in queues:
            if queue.name in known:
                queue.counters = known[queue.name].counters
        order = list(known)
        queues.sort(key=lambda queue: order.index(queue.name) if queue.name in known else len(order))
        self._queues, self._version = queues, version

    def _call(self, delivery: Delivery) -> Any:
        # Like a running worker, give each handler its own copy of the context.
        context = contextvars.copy_context()
        if delivery.handler.runs != "loop":
            with trace(delivery, context.run):
                return context.run(delivery.handler.call, delivery.job)
        with self._loop_lock:
            return self._runner.run(self._call_async(delivery), context=context)

    async def _call_in_context(self, delivery: Delivery) -> Any:
        context = contextvars.copy_context()
        if delivery.handler.runs == "loop":
            return await asyncio.get_running_loop().create_task(self._call_async(delivery), context=context)
        return await asyncio.to_thread(self._call, delivery)

    async def _call_async(self, delivery: Delivery) -> Any:
        handler = delivery.handler
        with trace(delivery):
            timeout = asyncio.timeout(handler.timeout)
            try:
                async with timeout:
                    return handler.check(await handler.call(delivery.job))
            finally:
                if timeout.expired():
                    delivery.ended_by = "timeout"

    def _end(
        self, delivery: Delivery, result: Any, error: BaseException | None, *, raises: bool
    ) -> BaseException | None:
        """Record the outcome, and return what the caller has to raise."""
        queue, is_unknown = delivery.queue, delivery.settlement is not plan.ACK
        error = None if error is None else only_error(error)
        if not is_unknown:
            delivery.end(result, error)
            queue.count_ended([delivery])
        if delivery.settlement is not None:
            queue.count([delivery], queue.settle([delivery]))
        if isinstance(error, KeyboardInterrupt):
            # It was probably meant for the test, or for the person at the prompt.
            return error
        if not raises:
            return None
        if is_unknown:
            if isinstance(delivery.job.payload, Exception):
                return delivery.job.payload
            name = delivery.claim.name
            return LookupError(
                f"job {delivery.claim.id} of queue {queue.name!r} has the name {name!r}: {advise_on_unknown_name()}"
            )
        if isinstance(error, Retry) and delivery.is_dead:
            error.add_note(f"job {delivery.claim.id} is a dead letter now, because this was its last attempt")
            return error
        if error is not None and not isinstance(error, Retry | Snooze):
            return error
        task = delivery.handler.task
        if task is not None and task.keep_done and result is not None and delivery.settlement is plan.ACK:
            # The result was dropped, because it cannot be stored. A test should see why.
            delivery.job._queue.context.encode_result(result)
        return None

    def health(self) -> WorkerHealth:
        """Return what has become of the jobs."""
        return WorkerHealth("idle", self._worker_id, None, 0, None, tuple(queue.health() for queue in self._queues))

    def close(self) -> None:
        """Close the event loop of async handlers."""
        if asyncio._get_running_loop() is None:
            self._runner.close()
        else:
            # A thread with a running event loop cannot close another one.
            thread = threading.Thread(target=self._runner.close)
            thread.start()
            thread.join()

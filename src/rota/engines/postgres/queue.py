"""One queue of the PostgreSQL engine. Each hot operation is one call of a function, so it needs one round trip."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar

from rota.core.models import (
    Claim,
    JobRow,
    NewBatch,
    NewJob,
    Settlement,
)
from rota.engines.base.operations import Executor, operation, read_operation
from rota.engines.base.server import PartOwner, ServerPart
from rota.engines.base.statements import Steps
from rota.engines.postgres import admin, batches, causes, dead, limits, queries
from rota.engines.postgres import claim as claiming
from rota.engines.postgres import enqueue as enqueueing
from rota.engines.postgres import settle as settling

if TYPE_CHECKING:
    from rota.engines.postgres.notifier import PostgresNotifier

P = ParamSpec("P")
T = TypeVar("T")

# More new jobs of groups than this are put into the line by the caller that enqueues them, and fewer by the next claim.
_MANY = 500


class QueueOwner(PartOwner, Protocol):
    """What a queue needs of the engine."""

    notifier: PostgresNotifier


class OptionsFirst:
    """Stores the options of a line before it runs an operation in a transaction.

    This happens outside the transaction, which would lock the options until its end (L11).
    """

    def __init__(self, queue: PostgresQueue, executor: Executor) -> None:
        self._queue = queue
        self._runner = executor

    def run(self, steps: Steps[T], *, read_only: bool) -> T:
        self._queue.store_options()
        return self._runner.run(steps, read_only=read_only)

    async def run_async(self, steps: Steps[T], *, read_only: bool) -> T:
        await self._queue.store_options.run_async()
        return await self._runner.run_async(steps, read_only=read_only)


def of_queue(
    steps: Callable[Concatenate[int | None, str, P], Steps[T]], *, stores_options: bool = False
) -> Callable[Concatenate[PostgresQueue, P], Steps[T]]:
    """Return the method for a function that takes the time and the name of the queue first.

    ``stores_options``: before that, the handle stores the options that it names (L9).
    """

    def method(queue: PostgresQueue, /, *args: P.args, **kwargs: P.kwargs) -> Steps[T]:
        if stores_options:
            yield from queue._store_options()
        return (yield from steps(queue._now(), queue.name, *args, **kwargs))

    return method


class PostgresQueue(ServerPart):
    """One queue of one schema. ``options`` has the options of the line that the handle names (L9)."""

    def __init__(self, owner: QueueOwner, name: str, options: dict[str, Any]) -> None:
        super().__init__(owner)
        self.name = name
        self._own_runner = owner.executor
        self._notifier = owner.notifier
        self._options = options
        self._has_stored_options = not options

    def _store_options(self) -> Steps[None]:
        if not self._has_stored_options:
            yield from admin.store_options(self._now(), self.name, self._options)
            self._has_stored_options = True

    def bind(self, executor: Executor) -> PostgresQueue:
        """Return this queue with operations that ``executor`` runs in a transaction."""
        bound = copy.copy(self)
        bound.executor = executor if self._has_stored_options else OptionsFirst(self, executor)
        bound._has_stored_options = True
        return bound

    @operation
    def store_options(self) -> Steps[None]:
        """Store the options of the line that the handle names."""
        yield from self._store_options()

    enqueue = operation(of_queue(enqueueing.enqueue, stores_options=True))
    claim = operation(of_queue(claiming.claim, stores_options=True))
    settle = operation(of_queue(settling.settle))
    ack_ids = operation(of_queue(settling.ack_ids))
    heartbeat = operation(of_queue(settling.heartbeat))
    pause = operation(of_queue(admin.pause, stores_options=True))
    configure = operation(of_queue(admin.configure, stores_options=True))
    redrive = operation(of_queue(dead.redrive, stores_options=True))
    cancel = operation(of_queue(admin.cancel))
    run_now = operation(of_queue(admin.run_now))
    resume = operation(of_queue(admin.resume))
    purge = operation(of_queue(admin.purge))
    sweep = operation(of_queue(dead.sweep))
    plan = operation(of_queue(dead.plan))
    get = read_operation(of_queue(queries.get))
    peek = read_operation(of_queue(queries.peek))
    jobs = read_operation(of_queue(queries.jobs))
    horizon = read_operation(of_queue(queries.horizon))
    find = read_operation(of_queue(queries.find))
    find_key = read_operation(of_queue(queries.find_key))
    failures = read_operation(of_queue(causes.failures))
    foresee = read_operation(of_queue(dead.foresee))
    groups = read_operation(of_queue(queries.groups))
    explain_input = read_operation(of_queue(queries.explain_input))
    stats = read_operation(of_queue(queries.stats))
    next_due = read_operation(of_queue(limits.next_due))

    @operation
    def enqueue_many(self, jobs: Sequence[NewJob]) -> Steps[list[int]]:
        yield from self._store_options()
        # Many jobs are put into the line afterwards.
        is_short = self.executor is self._own_runner and len(jobs) <= _MANY
        ids = yield from enqueueing.enqueue_many(self._now(), self.name, jobs, short=is_short)
        yield from self._fill_line(jobs)
        return ids

    @operation
    def enqueue_batch(self, jobs: Sequence[NewJob], batch: NewBatch) -> Steps[int]:
        yield from self._store_options()
        if batch.options:
            yield from admin.store_options(self._now(), batch.queue, batch.options)
        id = yield from batches.enqueue(self._now(), self.name, jobs, batch)
        yield from self._fill_line(jobs)
        return id

    def _fill_line(self, jobs: Sequence[NewJob]) -> Steps[None]:
        """Put many new jobs of groups into the line."""
        if len(jobs) > _MANY and self.executor is self._own_runner and any(job.group is not None for job in jobs):
            # Not in a transaction, because this takes a lock that claims try to take.
            yield from enqueueing.fill_line(self._now(), self.name)

    @operation
    def ack(self, claim: Claim) -> Steps[bool]:
        (valid,) = yield from settling.settle(self._now(), self.name, [Settlement(claim, "ack")])
        return valid

    @operation
    def ack_many(self, claims: Sequence[Claim], *, strict: bool = False) -> Steps[list[bool]]:
        settlements = [Settlement(claim, "ack") for claim in claims]
        return (yield from settling.settle(self._now(), self.name, settlements, strict))

    @read_operation
    def watch(self, job_id: int) -> Steps[JobRow | None]:
        if not self._notifier.enabled:
            return (yield from queries.get(self._now(), self.name, job_id))
        return (yield from queries.watch(self.name, job_id, self._notifier.channel))

"""One queue of one database file. Each operation is a generator of statements in the module that is named here."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar

from rota.core import rules
from rota.core.models import BatchRow, Claim, JobFilter, JobRow, Settlement
from rota.engines.base.calls import only_reads
from rota.engines.base.statements import Steps
from rota.engines.sqlite import admin, batches, causes, dead, finding, options, queries
from rota.engines.sqlite import claim as claiming
from rota.engines.sqlite import enqueue as enqueueing
from rota.engines.sqlite import settle as settling
from rota.engines.sqlite.lines import Handle, last_number

P = ParamSpec("P")
T = TypeVar("T")


class Runner(Protocol):
    """Runs operations: the engine, a transaction, or the caller's own connection."""

    def write(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation that may write. It happens completely or not at all. The time is its first argument."""

    def read(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation that only reads."""


def writing(operation: Callable[Concatenate[int, Handle, P], Steps[T]]) -> Callable[Concatenate[SqliteQueue, P], T]:
    """Return a method that runs an operation which may write."""

    def run(queue: SqliteQueue, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return queue.runner.write(operation, queue.handle, *args, **kwargs)

    return run


def reading(operation: Callable[Concatenate[int, Handle, P], Steps[T]]) -> Callable[Concatenate[SqliteQueue, P], T]:
    """Return a method that runs an operation which only reads."""

    def run(queue: SqliteQueue, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return queue.runner.read(operation, queue.handle, *args, **kwargs)

    return only_reads(run)


class SqliteQueue:
    """One queue. ``named`` has the options of the line that its handle names (L9)."""

    def __init__(self, runner: Runner, name: str, named: dict[str, Any]) -> None:
        self.name = name
        self.handle = Handle(name, named)
        self.runner = runner
        self._swept_keys = ""

    def on(self, runner: Runner) -> SqliteQueue:
        """Return the same queue with operations that another runner runs."""
        queue = SqliteQueue(runner, self.name, {})
        queue.handle = self.handle
        return queue

    enqueue = writing(enqueueing.enqueue)
    enqueue_many = writing(enqueueing.enqueue_many)
    enqueue_batch = writing(batches.enqueue_batch)
    ack = writing(settling.ack)
    settle = writing(settling.settle)
    ack_ids = writing(settling.ack_ids)
    heartbeat = writing(settling.heartbeat)
    cancel = writing(admin.cancel)
    run_now = writing(admin.run_now)
    pause = writing(admin.pause)
    resume = writing(admin.resume)
    redrive = writing(dead.redrive)
    plan = writing(dead.plan)
    configure = writing(options.configure)
    get = watch = reading(finding.get)
    jobs = reading(finding.jobs)
    find = reading(finding.find)
    horizon = reading(finding.horizon)
    find_key = reading(finding.find_key)
    failures = reading(causes.failures)
    foresee = reading(dead.foresee)
    groups = reading(queries.groups)
    explain_input = reading(queries.explain_input)
    stats = reading(queries.stats)
    next_due = reading(queries.next_due)

    def claim(self, worker_id: str, n: int, visibility: int | None, min_priority: int | None) -> list[Claim]:
        claims: list[Claim] | None = [] if n <= 0 else None
        while claims is None:
            claims = self.runner.write(claiming.claim, self.handle, worker_id, n, visibility, min_priority)
        return claims

    def ack_many(self, claims: Sequence[Claim], *, strict: bool = False) -> list[bool]:
        try:
            return self.runner.write(settling.ack_many, self.handle, claims, strict)
        except settling.NotAllDeleted:
            return self.settle([Settlement(claim, "ack") for claim in claims], strict=strict)

    def sweep(self) -> int:
        buried = in_rounds(self.runner, dead.bury_expired, self.handle)
        in_rounds(self.runner, dead.forget_ended, self.handle)
        forgotten = 1
        while forgotten:
            forgotten, self._swept_keys = self.runner.write(dead.forget_keys, self.handle, self._swept_keys)
        return buried

    def purge(self, selected: JobFilter) -> int:
        # Jobs that come meanwhile stay, such as the callback of a batch that ends here.
        last = self.runner.read(last_number)
        return in_rounds(self.runner, admin.purge, self.handle, selected, last)

    def peek(self, n: int) -> list[JobRow]:
        rows = self.runner.read(queries.peek, self.handle, n)
        return self.runner.write(queries.peek_behind, self.handle, n) if rows is None else rows


class SqliteBatches:
    """The batches of an engine."""

    def __init__(self, engine: Runner) -> None:
        self._engine = engine

    @only_reads
    def get(self, batch_id: int) -> BatchRow | None:
        return self._engine.read(batches.get, batch_id)

    @only_reads
    def find(self, name: str | None, limit: int, before: int | None) -> list[BatchRow]:
        return self._engine.read(batches.find, name, limit, before)

    def cancel(self, batch_id: int) -> int:
        return in_rounds(self._engine, admin.cancel_batch, batch_id)

    def look(self) -> int | None:
        """Forget old batches. The callbacks need no look, because each settlement decides on them."""
        next_look = self._engine.read(batches.next_look)
        if next_look is not None:
            in_rounds(self._engine, batches.forget_old)
        return next_look


def in_rounds(runner: Runner, operation: Callable[..., Steps[int]], *args: Any) -> int:
    """Repeat an operation that handles one round, and return how many jobs or batches it has handled."""
    total = 0
    while True:
        count = runner.write(operation, *args)
        total += count
        if count < rules.CLEANUP_LIMIT:
            return total

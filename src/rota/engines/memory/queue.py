"""One queue of the memory engine. Each operation is a function of ``Line`` and the time, which ``Data.run`` calls."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, TypeVarTuple

from rota.core import rules
from rota.core.models import Claim, NewBatch, NewJob, Settlement
from rota.engines.memory import admin, batches, causes, dead, queries, settle
from rota.engines.memory import claim as claiming
from rota.engines.memory import enqueue as enqueueing
from rota.engines.memory.line import Line

if TYPE_CHECKING:
    from rota.engines.memory.engine import MemoryEngine

P = ParamSpec("P")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


def writing(operation: Callable[Concatenate[Line, int, P], T]) -> Callable[Concatenate[MemoryQueue, P], T]:
    """Return a method that runs an operation which may write."""

    def run(queue: MemoryQueue, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return queue._write(lambda line, now: operation(line, now, *args, **kwargs))

    return run


def reading(operation: Callable[Concatenate[Line, int, P], T]) -> Callable[Concatenate[MemoryQueue, P], T]:
    """Return a method that runs an operation which only reads."""

    def run(queue: MemoryQueue, /, *args: P.args, **kwargs: P.kwargs) -> T:
        data = queue.engine.data
        line = queue.line or data.line(queue.name)
        return data.run(line, lambda line, now: operation(line, now, *args, **kwargs))

    return run


class MemoryQueue:
    """``rota.engines.protocol.QueueEngine`` in memory."""

    __slots__ = ("engine", "line", "name", "options")

    def __init__(self, engine: MemoryEngine, name: str, options: dict[str, Any]) -> None:
        self.name = name
        self.engine = engine
        self.options = options
        self.line: Line | None = None
        """The data, as soon as the options of this handle are stored."""

    def join(self) -> Line:
        """Store the options that this handle names, and return the data (L9)."""
        data = self.engine.data
        data.run(data.line(self.name), admin.join, self.options, data.lines)
        self.line = data.lines[self.name]
        return self.line

    # These are called most, so they run themselves.
    enqueue = enqueueing.enqueue
    claim = claiming.claim
    ack = settle.ack
    ack_many = settle.ack_many

    cancel = writing(admin.cancel)
    run_now = writing(admin.run_now)
    pause = writing(admin.pause)
    resume = writing(admin.resume)
    redrive = writing(dead.redrive)
    plan = writing(dead.plan)
    purge = writing(admin.purge)
    configure = writing(admin.configure)
    get = watch = reading(queries.get)
    peek = reading(queries.peek)
    jobs = reading(queries.jobs)
    horizon = reading(queries.horizon)
    find = reading(queries.find)
    find_key = reading(queries.find_key)
    failures = reading(causes.failures)
    foresee = reading(dead.foresee)
    groups = reading(queries.groups)
    explain_input = reading(queries.explain_input)
    stats = reading(queries.stats)
    next_due = reading(queries.next_due)

    def sweep(self) -> int:
        buried = 0
        while count := self._write(dead.sweep):
            buried += count
            if count < rules.CLEANUP_LIMIT:
                break
        return buried

    # -- What a transaction does in another way ------------------------------------------------------------------------

    def enqueue_many(self, jobs: Sequence[NewJob]) -> list[int]:
        return self._write(enqueueing.enqueue_many, jobs, None) if jobs else []

    def enqueue_batch(self, jobs: Sequence[NewJob], batch: NewBatch) -> int:
        return self._write(batches.enqueue_batch, self.engine.data, jobs, batch, None)

    def settle(self, settlements: Sequence[Settlement], *, strict: bool = False) -> list[bool]:
        return self._write(settle.settle_all, settlements, strict, None)

    def ack_ids(self, ids: Sequence[int], worker_id: str, *, strict: bool = False) -> int:
        return self._write(settle.ack_ids, ids, worker_id, strict, None)

    def heartbeat(
        self, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None] = ()
    ) -> list[int | None]:
        return self._write(settle.heartbeat, claims, extend, progress, None)

    def _write(self, operation: Callable[[Line, int, *Ts], T], *arguments: *Ts) -> T:
        return self.engine.data.run(self.line or self.join(), operation, *arguments)

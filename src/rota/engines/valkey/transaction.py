"""Transactions of the store (X1 to X3): a log that the server applies in one call.

A settlement is judged at once, and pins its job, so that nobody else can take or end it. A thread keeps the pins while
the transaction is open.
"""

from __future__ import annotations

import secrets
import weakref
from collections.abc import Callable, Sequence
from copy import copy
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from rota.core.models import Claim, NewBatch, NewJob, ScheduleRow, Settlement
from rota.core.rules import is_exhausted, missing_group
from rota.engines.base.operations import Executor, operation, read_operation
from rota.engines.base.statements import Statement, Steps
from rota.engines.base.threads import BackgroundThread
from rota.engines.protocol import QueueEngine, ScheduleEngine
from rota.engines.valkey import batches, settle
from rota.engines.valkey.jobs import to_claim, to_id, write_job
from rota.engines.valkey.limits import STORE
from rota.engines.valkey.partitions import check_together, key_prefix, only, split_jobs
from rota.engines.valkey.queue import ValkeyQueue
from rota.engines.valkey.schedules import ValkeySchedules, write_schedule
from rota.errors import DuplicateJob, TransactionAborted

if TYPE_CHECKING:
    from rota.engines.valkey.engine import ValkeyEngine

T = TypeVar("T")

PIN = Statement("pin")
MOVE_PINS = Statement("move_pins")
FIND_CLAIMS = Statement("find_claims")
PREPARE = Statement("prepare")
COMMIT = Statement("commit")
END = Statement("end_transaction")

# So long the pins of a process last that has died, in milliseconds. They are renewed much earlier, in seconds.
_PINNED_FOR = 15_000
_RENEW_EVERY = 4.0
_TAKEN_KEY = b"\xff"
# What the server says of a job that has a key.
_WAITS, _OUTLASTS_JOB = 1, 2


class Reserved(NamedTuple):
    """A key that this transaction has taken."""

    job: int
    waits: bool
    name: str | None


class Changes:
    """What a transaction has done so far. A savepoint is a copy."""

    def __init__(self) -> None:
        self.log: tuple[tuple[Any, ...], ...] = ()
        self.queues: dict[str, None] = {}
        """Prefixes of the queues in which this transaction may have pins."""
        self.pins: dict[tuple[str, bytes], None] = {}
        """Prefix of the queue, and id with the owner."""
        self.keys: dict[tuple[str, str], Reserved] = {}
        self.settled: dict[int, bool] = {}
        """Jobs that were settled, and whether that ends them."""
        self.renewed: dict[bytes, int] = {}
        """The deadlines of claims that were renewed."""
        self.schedules: dict[str, ScheduleRow | None] = {}

    def copy(self) -> Changes:
        """Return the present state."""
        changes = copy(self)
        changes.queues, changes.pins = {**self.queues}, {**self.pins}
        changes.keys, changes.schedules, changes.settled = {**self.keys}, {**self.schedules}, {**self.settled}
        changes.renewed = {**self.renewed}
        return changes

    def add(self, prefix: str, now: int, kind: str, *values: Any) -> None:
        """Add an entry to the log."""
        self.log = (*self.log, (prefix, now, len(values), kind, *values))


class ValkeyTransaction:
    """``rota.engines.protocol.EngineTransaction`` on a Valkey server."""

    connection = None

    def __init__(self, engine: ValkeyEngine) -> None:
        self.engine = engine
        # An interrupted operation may keep the last connection of the others (C11).
        self.executor = engine.pins.executor
        self.owner = secrets.token_bytes(8)
        self.changes = Changes()
        self._savepoints: dict[str, Changes] = {}
        engine.pins.watch(self)

    async def call_async(self, operation: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        return await self.engine.executor.threads.run_shielded(lambda: operation(*args, **kwargs))

    def queue(self, queue: QueueEngine) -> QueueEngine:
        """Return the same queue with operations that belong to this transaction."""
        assert isinstance(queue, ValkeyQueue)
        bound: Any = TransactionQueue(self, queue)
        result: QueueEngine = bound
        return result

    @property
    def schedules(self) -> ScheduleEngine:
        """The schedules of the store, with operations that belong to this transaction."""
        schedules: Any = TransactionSchedules(self)
        result: ScheduleEngine = schedules
        return result

    def enter(self, prefix: str) -> None:
        """Note that this transaction changes something in a queue."""
        if self.engine.is_cluster:
            check_together([*self.changes.queues, prefix], "a transaction")
        self.changes.queues[prefix] = None

    def notify(self, channel: str, payload: str | None) -> None:
        """Notify the listeners of a channel when the transaction commits."""
        self.changes.add(STORE, self.engine.now(), "notify", *self.engine.notifier.notification(channel, payload))

    def savepoint(self, name: str) -> None:
        """Begin a part of the transaction that can be undone alone."""
        self._savepoints[name] = self.changes.copy()

    def release(self, name: str) -> None:
        """End a savepoint and keep its changes."""
        del self._savepoints[name]

    @operation
    def rollback_to(self, name: str) -> Steps[None]:
        """Undo what was done since the savepoint, and end it."""
        later, self.changes = self.changes, self._savepoints.pop(name)
        yield from move_pins(self.engine.injected_now(), later.pins.keys() - self.changes.pins.keys(), 0)
        self.changes.queues |= later.queues

    @operation
    def commit(self, then: Callable[[], None]) -> Steps[None]:
        """Apply the log, then call ``then``."""
        changes, self.changes = self.changes, Changes()
        if changes.log or changes.pins:
            # On a cluster, all queues of the transaction are on one server. Messages can come from any.
            place = next(iter(changes.queues), STORE)
            log = [(place, *entry[1:]) if entry[3] == "notify" else entry for entry in changes.log]
            pins = [value for pin in changes.pins for value in pin]
            entries = [value for entry in log for value in entry]
            reply = yield COMMIT, (place, self.engine.injected_now(), self.owner, len(changes.pins), *pins, *entries)
            if reply:
                yield from self._end(changes)
                raise TransactionAborted(f"{self.engine.url}: {reply.decode()}, so nothing was changed: run it again")
        then()

    @operation
    def rollback(self) -> Steps[None]:
        """Undo everything. Does nothing if the transaction has ended."""
        changes, self.changes = self.changes, Changes()
        yield from self._end(changes)

    def _end(self, changes: Changes) -> Steps[None]:
        """End all pins, also those of a call that was interrupted."""
        for prefix in changes.queues:
            yield END, (prefix, self.engine.injected_now(), self.owner)

    def on_commit(self, action: Callable[[], None]) -> None:
        """Do nothing: the store knows when it commits."""


def move_pins(now: int | None, pins: Any, milliseconds: int) -> Steps[None]:
    """Keep pins for another time, or end them for 0."""
    members: dict[str, list[bytes]] = {}
    for prefix, member in pins:
        members.setdefault(prefix, []).append(member)
    for prefix, some in members.items():
        yield MOVE_PINS, (prefix, now, milliseconds, *some)


class Pins:
    """Keeps the pins of open transactions, in a thread that runs while there are any."""

    def __init__(self, executor: Executor) -> None:
        self.executor = executor
        self._open: weakref.WeakSet[ValkeyTransaction] = weakref.WeakSet()
        self._thread = BackgroundThread("rota-valkey-pins", self._keep, self._are_needed)
        self.end = self._thread.stop

    def watch(self, transaction: ValkeyTransaction) -> None:
        """Keep the pins of a transaction, until nothing refers to it any more."""
        self._open.add(transaction)

    def start(self) -> None:
        """Start the thread, because a job was pinned."""
        self._thread.start()

    def _are_needed(self) -> bool:
        return any(transaction.changes.pins for transaction in list(self._open))

    def _keep(self) -> None:
        while self._are_needed() and not self._thread.is_stopping:
            self._thread.sleep(_RENEW_EVERY)
            try:
                self._renew()
            except Exception:
                # The commit finds out whether the pins have lasted.
                continue

    @operation
    def _renew(self) -> Steps[None]:
        for transaction in list(self._open):
            yield from move_pins(transaction.engine.injected_now(), list(transaction.changes.pins), _PINNED_FOR)


class TransactionQueue(ValkeyQueue):
    """A queue whose changes belong to a transaction. It reads what is committed."""

    def __init__(self, transaction: ValkeyTransaction, queue: ValkeyQueue) -> None:
        super().__init__(transaction.engine, queue.name, queue.options)
        self._transaction = transaction
        self._queue = queue
        self._has_stored_options = queue._has_stored_options

    def _create(self) -> Steps[list[str]]:
        """Let the handle store its options, because it does so only once (L9)."""
        self._has_stored_options = True
        return (yield from self._queue._create())

    @property
    def _changes(self) -> Changes:
        return self._transaction.changes

    # -- New jobs ------------------------------------------------------------------------------------------------------

    def _enqueue(self, jobs: Sequence[NewJob]) -> Steps[list[int]]:
        log, keys = self._changes.log, self._changes.keys
        ids = [0] * len(jobs)
        try:
            for prefix, places in split_jobs((yield from self._created()), jobs).items():
                some, _ = yield from self._plan(prefix, [jobs[place] for place in places], 0)
                for place, job_id in zip(places, some, strict=True):
                    ids[place] = job_id
        except BaseException:
            self._changes.log, self._changes.keys = log, keys
            raise
        return ids

    def _plan(
        self, prefix: str, jobs: Sequence[NewJob], more: int, batch: int = 0
    ) -> Steps[tuple[list[int], list[int]]]:
        """Add jobs to the log. Returns what ``enqueue_many`` does, and ``more`` other ids that are lower."""
        keys = list(dict.fromkeys(job.key for job in jobs if job.key is not None))
        values = self._transaction.owner, _PINNED_FOR, len(jobs) + more, *keys
        self._transaction.enter(prefix)
        now, needs_group, numbers, found = yield from self._creating(lambda _: _prepare(prefix, self._now(), values))
        if needs_group and any(job.group is None for job in jobs):
            raise missing_group(self.name)
        holders = dict(zip(keys, found, strict=True))
        for key, (job_id, waits, _) in holders.items():
            if waits == _WAITS:
                self._pin(prefix, to_id(job_id))
            elif not job_id:
                self._changes.pins[prefix, _TAKEN_KEY + self._transaction.owner + key.encode()] = None
                self._transaction.engine.pins.start()
        others, numbers = numbers[:more], numbers[more:]
        changes = self._changes.copy()
        ids = [
            _add(changes, prefix, self.name, now, job, number, holders, others[0] if batch else 0)
            for job, number in zip(jobs, numbers, strict=True)
        ]
        self._changes.log, self._changes.keys = changes.log, changes.keys
        return ids, others

    @operation
    def enqueue_batch(self, jobs: Sequence[NewJob], batch: NewBatch) -> Steps[int]:
        prefix = only(self.name, split_jobs((yield from self._created()), jobs))
        target = yield from batches.create_target(self._now(), batch)
        self._check_together((STORE, prefix, target), "a batch")
        ids, (batch_id,) = yield from self._plan(prefix, jobs, 1, batch=1)
        own = [job_id for job_id in ids if job_id > 0]
        values = to_id(batch_id), *batches.write_batch(batch, target), len(own), max([batch_id, *own])
        self._changes.add(prefix, self._changes.log[-1][1] if ids else self._transaction.engine.now(), "batch", *values)
        return batch_id

    # -- Claims --------------------------------------------------------------------------------------------------------

    def _settle_in(self, prefix: str, settlements: Sequence[Settlement], strict: bool) -> Steps[list[bool]]:
        claims = [to_claim(one.claim) for one in settlements]
        now, valid = yield from self._judge(prefix, claims, strict=strict)
        values = settle.write_settlements(settlements)
        for place, is_valid in enumerate(valid):
            if is_valid:
                self._changes.add(prefix, now, "settle", *values[place * settle.VALUES :][: settle.VALUES])
                claim, outcome = settlements[place][:2]
                is_last = is_exhausted(claim.attempts, claim.max_attempts)
                self._changes.settled[claim.id] = outcome in ("ack", "fail") or (outcome == "retry" and is_last)
        return valid

    def _ack_ids_in(self, prefix: str, ids: Sequence[int], worker_id: str, strict: bool) -> Steps[int]:
        known = [to_id(job_id) for job_id in dict.fromkeys(ids) if job_id not in self._changes.settled]
        claims = yield FIND_CLAIMS, (prefix, self._now(), worker_id, *known)
        if strict and len(claims) < len(ids):
            raise settle.lease_lost(self.name, len(ids))
        now, valid = yield from self._judge(prefix, claims, strict=strict)
        # Since the server has found them, some claims may have lapsed.
        kept = [claim for claim, is_valid in zip(claims, valid, strict=True) if is_valid]
        for claim in kept:
            self._changes.add(prefix, now, "settle", claim, "ack", "", "", "", "", "")
            self._changes.settled[int.from_bytes(claim[:7], "big")] = True
        return len(kept)

    def _renew_in(
        self, prefix: str, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None]
    ) -> Steps[list[int | None]]:
        now, valid = yield from self._judge(prefix, [to_claim(claim) for claim in claims], renews=True)
        deadlines: list[int | None] = []
        for claim, text, is_valid in zip(claims, progress, valid, strict=True):
            visibility = claim.visibility if extend is None else extend
            if is_valid:
                self._changes.add(prefix, now, "heartbeat", to_claim(claim), visibility, text or "")
                self._changes.renewed[to_claim(claim)] = now + visibility
            deadlines.append(now + visibility if is_valid else None)
        return deadlines

    def _judge(
        self, prefix: str, claims: list[bytes], *, strict: bool = False, renews: bool = False
    ) -> Steps[tuple[int, list[bool]]]:
        """Pin the jobs of valid claims, and return the time and which ones these are."""
        settled = self._changes.settled
        spent = [
            int.from_bytes(claim[:7], "big") in settled or claim in claims[:place] for place, claim in enumerate(claims)
        ]
        if strict and any(spent):
            raise settle.lease_lost(self.name, len(claims))
        deadlines = [value for claim in claims for value in (claim, self._changes.renewed.get(claim, ""))]
        values = self._transaction.owner, _PINNED_FOR, int(strict), int(renews), *deadlines
        self._transaction.enter(prefix)
        now, *found = yield PIN, (prefix, self._now(), *values)
        if strict and claims and not found:
            raise settle.lease_lost(self.name, len(claims))
        valid = [bool(one) and not used for one, used in zip(found, spent, strict=True)]
        for claim, is_valid in zip(claims, valid, strict=True):
            if is_valid:
                self._pin(prefix, claim[:7])
        return now, valid

    def _pin(self, prefix: str, name: bytes) -> None:
        self._changes.pins[prefix, name + self._transaction.owner] = None
        self._transaction.engine.pins.start()


def _prepare(prefix: str, now: int | None, values: tuple[Any, ...]) -> Steps[Any]:
    return (yield PREPARE, (prefix, now, *values))


def _add(
    changes: Changes,
    prefix: str,
    queue: str,
    now: int,
    job: NewJob,
    number: int,
    holders: dict[str, tuple[int, int, bytes]],
    batch: int,
) -> int:
    """Add a new job to the log, or do what ``on_conflict`` says."""
    when, text = write_job(job, batch)
    expected = 0
    if job.key is not None:
        holder, waits, name = holders[job.key]
        reserved = changes.keys.get((prefix, job.key))
        has_ended = changes.settled.get(holder)
        if reserved is None and holder and (not has_ended or waits == _OUTLASTS_JOB):
            # A job that was retried or released waits again.
            reserved = Reserved(holder, waits == _WAITS or has_ended is False, name.decode() or None)
        if reserved is not None:
            can_replace = reserved.waits and reserved.name == job.name
            if job.on_conflict == "raise" or (job.on_conflict == "replace" and not can_replace):
                raise DuplicateJob(queue, job.key, reserved.job)
            if job.on_conflict == "replace":
                changes.add(prefix, now, "replace", to_id(reserved.job), when, text)
            return -reserved.job
        expected = holder
        if job.expires is None or job.expires > 0 or (job.unique_for or 0) > 0:
            changes.keys[prefix, job.key] = Reserved(number, job.expires is None or job.expires > 0, job.name)
    changes.add(prefix, now, "enqueue", to_id(number), when, text, batch, expected)
    return number


class TransactionSchedules(ValkeySchedules):
    """The schedules as a transaction sees them."""

    def __init__(self, transaction: ValkeyTransaction) -> None:
        super().__init__(transaction.engine)
        self._transaction = transaction

    @read_operation
    def read(self, name: str) -> Steps[tuple[int, ScheduleRow | None]]:
        now, row = yield from self._read(name)
        return now, self._transaction.changes.schedules.get(name, row)

    @operation
    def replace(
        self, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], *, wait: bool = True
    ) -> Steps[list[int] | None]:
        changes = self._transaction.changes
        now, stored = yield from self._read(name)
        present = changes.schedules.get(name, stored)
        if (present and present.version) != (old and old.version):
            return None
        yield from self._check(new)
        ids: list[int] = []
        if jobs and new is not None:
            ids = yield from TransactionQueue(
                self._transaction, ValkeyQueue(self._transaction.engine, new.queue, {})
            )._enqueue(jobs)
        # Only the first change must find the version that is stored.
        expected = "" if name in changes.schedules else stored.version if stored else 0
        if new is not None:
            # The stored version will be a number of the server.
            last_job = abs(ids[-1]) if ids else new.last_job
            new = new._replace(version=-1 - len(changes.log), last_job=last_job)
        place = key_prefix(new.queue) if new else STORE
        self._transaction.enter(place)
        changes.schedules[name] = new
        text, last = write_schedule(new)
        changes.add(place, now, "schedule", name, expected, text, last)
        return ids

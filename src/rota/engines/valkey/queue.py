"""One queue of the Valkey engine. Each operation is one call of a function for each partition that it concerns."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from itertools import count
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from rota.core.clock import monotonic
from rota.core.models import (
    Claim,
    ErrorGroupRow,
    ExplainInput,
    GroupRow,
    JobFilter,
    JobRow,
    NewBatch,
    NewJob,
    NextDue,
    Position,
    RedriveRow,
    Settlement,
    StatsRow,
)
from rota.core.notifier import queue_address
from rota.core.rules import MAX_PARTITIONS
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import PartOwner, ServerPart
from rota.engines.base.statements import Steps
from rota.engines.valkey import admin, batches, causes, dead, merging, queries, settle
from rota.engines.valkey import claim as claiming
from rota.engines.valkey import enqueue as enqueueing
from rota.engines.valkey.foresight import NextDueCache
from rota.engines.valkey.limits import STORE
from rota.engines.valkey.partitions import (
    check_together,
    find_prefixes,
    key_prefix,
    of_id,
    of_text,
    only,
    split_ids,
    split_jobs,
)
from rota.errors import EngineUnavailable, OutcomeUnknown

if TYPE_CHECKING:
    from rota.engines.valkey.notifier import ValkeyNotifier

T = TypeVar("T")


class Owner(PartOwner, Protocol):
    """What a queue needs of the engine."""

    notifier: ValkeyNotifier
    is_cluster: bool
    known_partitions: dict[str, list[str]]
    """The prefixes of the partitions of queues that exist."""


class ValkeyQueue(ServerPart):
    """One queue of one database. ``options`` has the options of the line that the handle names (L9)."""

    def __init__(self, owner: Owner, name: str, options: dict[str, Any]) -> None:
        super().__init__(owner)
        self.name = name
        self.options = options
        self._notifier = owner.notifier
        self._known = owner.known_partitions
        self._is_cluster = owner.is_cluster
        self._turns = count(random.randrange(MAX_PARTITIONS))
        self._has_stored_options = not options
        self._foresight = NextDueCache(owner.notifier, name)

    # -- Partitions ----------------------------------------------------------------------------------------------------

    def _partitions(self) -> Steps[list[str]]:
        """Return the prefixes of the partitions. Only the first call for a queue asks the server."""
        prefixes = self._known.get(self.name) or (yield from find_prefixes(self.name))
        if prefixes:
            self._known[self.name] = prefixes
        return prefixes or [key_prefix(self.name)]

    def _create(self) -> Steps[list[str]]:
        """Store the options that the handle names, also if the queue is new."""
        prefixes = yield from admin.store_options(self._now(), self.name, self.options)
        self._known[self.name], self._has_stored_options = prefixes, True
        return prefixes

    def _stored(self) -> Steps[list[str]]:
        """Return the partitions, after the options are stored that the handle names."""
        return (yield from self._partitions() if self._has_stored_options else self._create())

    def _created(self) -> Steps[list[str]]:
        """Return the partitions of the queue, which is created if it does not exist."""
        known = self._known.get(self.name) if self._has_stored_options else None
        return known or (yield from self._create())

    def _creating(self, write: Callable[[list[str]], Steps[T | None]]) -> Steps[T]:
        """Run an operation that needs the queue. It returns ``None`` if there is none any more, after a FLUSHALL."""
        while (result := (yield from write((yield from self._created())))) is None:
            self._known.pop(self.name, None)
        return result

    def _check_together(self, prefixes: Iterable[str], what: str) -> None:
        if self._is_cluster:
            check_together(prefixes, what)

    def _group_by_server(self, prefixes: list[str]) -> list[list[str]]:
        """Return which partitions one call can ask. On a cluster, each may lie on another server."""
        return [[prefix] for prefix in prefixes] if self._is_cluster else [prefixes]

    def _each(self, act: Callable[[str], Steps[T]]) -> Steps[list[T]]:
        """Do something in each partition."""
        answers = []
        for prefix in (yield from self._partitions()):
            answers.append((yield from act(prefix)))
        return answers

    def _of(self, job_id: int) -> Steps[str]:
        return of_id((yield from self._partitions()), job_id)

    def _by_id(self, ids: Sequence[int], act: Callable[[str, list[int]], Steps[list[T]]]) -> Steps[list[T]]:
        """Let each partition answer for its jobs. ``act`` gets their positions."""
        prefixes = yield from self._partitions()
        if len(prefixes) == 1:
            return (yield from act(prefixes[0], [*range(len(ids))]))
        answers: dict[int, T] = {}
        for prefix, positions in split_ids(prefixes, ids).items():
            answers.update(zip(positions, (yield from act(prefix, positions)), strict=True))
        return [answers[position] for position in range(len(ids))]

    # -- Jobs ----------------------------------------------------------------------------------------------------------

    @operation
    def enqueue(self, job: NewJob) -> Steps[int]:
        (job_id,) = yield from self._enqueue([job])
        return job_id

    @operation
    def enqueue_many(self, jobs: Sequence[NewJob]) -> Steps[list[int]]:
        return (yield from self._enqueue(jobs)) if jobs else []

    def _enqueue(self, jobs: Sequence[NewJob]) -> Steps[list[int]]:
        def enqueue(prefixes: list[str]) -> Steps[list[int] | None]:
            places = split_jobs(prefixes, jobs)
            self._check_together(places, "enqueue_many")
            return (yield from enqueueing.enqueue_many(self._now(), places, self.name, jobs))

        return (yield from self._creating(enqueue))

    @operation
    def enqueue_batch(self, jobs: Sequence[NewJob], batch: NewBatch) -> Steps[int]:
        now = self._now()
        # The callback may go to this queue, whose options say where its partitions are.
        yield from self._created()
        target = yield from batches.create_target(now, batch)

        def enqueue(prefixes: list[str]) -> Steps[int | None]:
            prefix = only(self.name, split_jobs(prefixes, jobs))
            self._check_together((STORE, prefix, target), "a batch")
            return (yield from batches.enqueue(now, prefix, self.name, jobs, batch, target))

        return (yield from self._creating(enqueue))

    @operation
    def claim(self, worker_id: str, n: int, visibility: int | None, min_priority: int | None) -> Steps[list[Claim]]:
        """Visit the partitions in turn, until there are enough jobs."""
        prefixes = yield from self._stored()
        address = queue_address(self.name)
        waits = address in self._notifier._waiters
        turn = next(self._turns) % len(prefixes)
        places = self._group_by_server(prefixes[turn:] + prefixes[:turn])
        claims: list[Claim] = []
        failures = 0
        polls = False
        for place in places:
            known = self._foresight.recall(place) if polls else None
            if known and not known.ends_count:
                continue
            wanted, claimed_at = n - len(claims), monotonic()
            try:
                found, next_due = yield from claiming.claim(
                    self._now(), place, worker_id, wanted, visibility, min_priority, waits
                )
            except (EngineUnavailable, OutcomeUnknown):
                # The other servers of a cluster go on.
                failures += 1
                if failures == len(places):
                    raise
                continue
            if min_priority is None:
                self._foresight.note(place, claimed_at, next_due)
            claims += found
            if len(claims) >= n:
                break
        return claims

    @operation
    def ack(self, claim: Claim) -> Steps[bool]:
        (valid,) = yield from self._settle([Settlement(claim, "ack")], strict=False)
        return valid

    @operation
    def ack_many(self, claims: Sequence[Claim], *, strict: bool = False) -> Steps[list[bool]]:
        return (yield from self._settle([Settlement(claim, "ack") for claim in claims], strict=strict))

    @operation
    def settle(self, settlements: Sequence[Settlement], *, strict: bool = False) -> Steps[list[bool]]:
        return (yield from self._settle(settlements, strict=strict))

    def _settle(self, settlements: Sequence[Settlement], *, strict: bool) -> Steps[list[bool]]:
        return (
            yield from self._by_id(
                [settlement.claim.id for settlement in settlements],
                lambda prefix, places: self._settle_in(prefix, [settlements[place] for place in places], strict),
            )
        )

    def _settle_in(self, prefix: str, settlements: Sequence[Settlement], strict: bool) -> Steps[list[bool]]:
        return (yield from settle.settle(self._now(), prefix, self.name, settlements, strict))

    @operation
    def ack_ids(self, ids: Sequence[int], worker_id: str, *, strict: bool = False) -> Steps[int]:
        count = 0
        for prefix, places in split_ids((yield from self._partitions()), ids).items():
            count += yield from self._ack_ids_in(prefix, [ids[place] for place in places], worker_id, strict)
        return count

    def _ack_ids_in(self, prefix: str, ids: Sequence[int], worker_id: str, strict: bool) -> Steps[int]:
        return (yield from settle.ack_ids(self._now(), prefix, self.name, ids, worker_id, strict))

    @operation
    def heartbeat(
        self, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None] = ()
    ) -> Steps[list[int | None]]:
        texts = progress or [None] * len(claims)
        return (
            yield from self._by_id(
                [claim.id for claim in claims],
                lambda prefix, places: self._renew_in(
                    prefix, [claims[place] for place in places], extend, [texts[place] for place in places]
                ),
            )
        )

    def _renew_in(
        self, prefix: str, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None]
    ) -> Steps[list[int | None]]:
        return (yield from settle.heartbeat(self._now(), prefix, claims, extend, progress))

    # -- Control -------------------------------------------------------------------------------------------------------

    @operation
    def cancel(self, job_id: int) -> Steps[bool]:
        return (yield from admin.cancel(self._now(), (yield from self._of(job_id)), job_id))

    @operation
    def run_now(self, job_id: int) -> Steps[bool]:
        return (yield from admin.run_now(self._now(), (yield from self._of(job_id)), job_id))

    @operation
    def pause(self, group: str | None, reason: str | None, until: int | None) -> Steps[bool]:
        now = self._now()

        def pause(prefixes: list[str]) -> Steps[bool | None]:
            changed = False
            for prefix in prefixes if group is None else [of_text(prefixes, group)]:
                answer = yield from admin.pause(now, prefix, group, reason, until)
                if answer is None:
                    return None
                changed = changed or answer
            return changed

        return (yield from self._creating(pause))

    @operation
    def resume(self, group: str | None) -> Steps[bool]:
        prefixes = yield from self._partitions()
        changed = False
        for prefix in prefixes if group is None else [of_text(prefixes, group)]:
            changed = (yield from admin.resume(self._now(), prefix, group)) or changed
        return changed

    @operation
    def purge(self, selected: JobFilter) -> Steps[int]:
        return sum((yield from self._each(lambda prefix: admin.purge(self._now(), prefix, selected))))

    @operation
    def configure(self, changes: dict[str, Any]) -> Steps[None]:
        yield from self._stored()
        self._known[self.name] = yield from admin.configure(self._now(), self.name, changes)

    # -- Dead letters --------------------------------------------------------------------------------------------------

    @operation
    def sweep(self) -> Steps[int]:
        return sum((yield from self._each(lambda prefix: dead.sweep(self._now(), prefix))))

    @operation
    def redrive(self, ids: Sequence[int], position: Position, times: Sequence[int] = ()) -> Steps[list[RedriveRow]]:
        rows = []
        for prefix, places in split_ids((yield from self._stored()), ids).items():
            some, instants = [ids[place] for place in places], [times[place] for place in places] if times else ()
            rows += yield from dead.redrive(self._now(), prefix, some, position, instants)
        return sorted(rows, key=lambda row: row.old_id)

    @operation
    def plan(self, job_id: int, run_at: int) -> Steps[None]:
        yield from dead.plan(self._now(), (yield from self._of(job_id)), job_id, run_at)

    # -- Inspection ----------------------------------------------------------------------------------------------------

    @read_operation
    def get(self, job_id: int) -> Steps[JobRow | None]:
        return (yield from queries.get(self._now(), (yield from self._of(job_id)), job_id))

    @read_operation
    def watch(self, job_id: int) -> Steps[JobRow | None]:
        return (yield from queries.get(self._now(), (yield from self._of(job_id)), job_id, awaits=True))

    @read_operation
    def peek(self, n: int) -> Steps[list[JobRow]]:
        return merging.first_in_line((yield from self._each(lambda prefix: queries.peek(self._now(), prefix, n))), n)

    @read_operation
    def jobs(self, selected: JobFilter, limit: int, after: int | None) -> Steps[list[JobRow]]:
        found = yield from self._each(lambda prefix: queries.jobs(prefix, selected, limit, after))
        return merging.lowest(found, limit, lambda row: row.id)

    @read_operation
    def foresee(self, ids: Sequence[int]) -> Steps[list[RedriveRow]]:
        rows = []
        for prefix, places in split_ids((yield from self._partitions()), ids).items():
            rows += yield from dead.foresee(self._now(), prefix, [ids[place] for place in places])
        return sorted(rows, key=lambda row: row.old_id)

    @read_operation
    def failures(self, selected: JobFilter, limit: int) -> Steps[list[ErrorGroupRow]]:
        found = yield from self._each(lambda prefix: causes.failures(self._now(), prefix, selected, limit))
        return merging.causes(found, limit)

    @read_operation
    def horizon(self, after: int | None) -> Steps[int | None]:
        found = yield from self._each(lambda prefix: queries.horizon(prefix, after))
        return min((last for last in found if last is not None), default=None)

    @read_operation
    def find(self, selected: JobFilter, limit: int, after: int | None) -> Steps[list[int]]:
        found = yield from self._each(lambda prefix: queries.find(prefix, selected, limit, after))
        return merging.lowest(found, limit, lambda job_id: job_id)

    @read_operation
    def find_key(self, key: str) -> Steps[int | None]:
        found = yield from self._each(lambda prefix: queries.find_key(self._now(), prefix, key))
        return next(filter(None, found), None)

    @read_operation
    def groups(self, limit: int, after: str | None, paused: bool = False) -> Steps[list[GroupRow]]:
        found = yield from self._each(lambda prefix: queries.groups(self._now(), prefix, limit, after, paused))
        return merging.lowest(found, limit, lambda row: row.name)

    @read_operation
    def explain_input(self, job_id: int | None, group: str | None) -> Steps[ExplainInput]:
        prefixes = yield from self._partitions()
        if job_id is None:
            prefix = prefixes[0] if group is None else of_text(prefixes, group)
        else:
            prefix = of_id(prefixes, job_id)
        return (yield from queries.explain_input(self._now(), prefix, job_id, group))

    @read_operation
    def stats(self) -> Steps[StatsRow]:
        return (yield from queries.stats(self._now(), (yield from self._partitions())))

    @read_operation
    def next_due(self, elapsed: int = 0) -> Steps[NextDue]:
        found: list[NextDue] = []
        for place in self._group_by_server((yield from self._partitions())):
            known = None
            found += [known] if known else (yield from queries.outlooks(self._now(), place, elapsed))
        return merging.outlooks(found)

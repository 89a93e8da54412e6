"""The contents of a store, and the indexes that determine claim order.

Jobs are the source of truth. `QueueState.reindex` derives a job's index entries from its fields and the current time,
and sets a timer for when they will next change. Operations therefore just modify a job and reindex it.

A job is *live* while it is pending or processing, and *finished* once it is done or dead.
"""

from __future__ import annotations

import math
import sys
from collections import defaultdict, deque
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from rota.engines.memory.indexes import Heap, IdSet
from rota.engines.memory.models import Batch, Category, Group, Job, KeyHolder, LastClaim, Limit, Resource, SortKey
from rota.model import rates, rows, rules
from rota.model.checkpoints import NO_VALUE, STARTED, wakes_job
from rota.model.rates import Rate


@dataclass(slots=True, eq=False)
class QueueState:
    """One queue, indexed as of `now`."""

    name: str
    now: int
    explicit_options: dict[str, Any] = field(default_factory=dict)
    options: rows.QueueOptions = field(default_factory=rows.QueueOptions)
    jobs: dict[int, Job] = field(default_factory=dict)
    groups: dict[str, Group] = field(default_factory=dict)
    pauses: dict[str | None, rows.Pause] = field(default_factory=dict)
    """Active pauses by group. `None` is the queue itself."""
    unique_keys: dict[str, KeyHolder] = field(default_factory=dict)
    locked: set[int] = field(default_factory=set)
    """The IDs of jobs locked by open transactions."""
    inherited: set[int] = field(default_factory=set)
    """The IDs of the jobs that were unfinished when this process was forked, and so are also in its parent."""
    checkpoints: dict[int, dict[str, rows.CheckpointRow]] = field(default_factory=dict)
    orphans: set[int] = field(default_factory=set)
    """The IDs of jobs that are gone but still have checkpoints."""

    own_limit: Limit = field(default_factory=Limit)
    limits: list[Limit] = field(default_factory=list)
    overrides: dict[str, rows.Override] = field(default_factory=dict)
    group_full_at: Heap[str, int] = field(default_factory=Heap)
    """Each group's rate limiter state, which outlives the group."""

    ready: dict[int, Heap[Job, SortKey]] = field(default_factory=dict)
    """Claimable jobs in claim order. See `_ready_heap`."""
    running: set[Job] = field(default_factory=set)
    exhausted: set[Job] = field(default_factory=set)
    """Jobs whose last lease expired. The next claim dead-letters them."""
    expired: set[Job] = field(default_factory=set)
    """Live jobs past `expires_at`. The next sweep dead-letters them."""
    backlog: Heap[Job, int] = field(default_factory=Heap)
    """Pending jobs that are due, claimable or not, by `run_at`."""
    by_category: defaultdict[Category, IdSet] = field(default_factory=lambda: defaultdict(IdSet))
    by_batch: dict[tuple[int, bool], set[Job]] = field(default_factory=dict)
    """Batch members that have not succeeded, by batch ID and whether they are dead."""

    timers: Heap[Job | str | None, int] = field(default_factory=Heap)
    """When to re-examine a job, a group (by name) or the queue's pause (`None`)."""
    job_retention: Heap[Job, int] = field(default_factory=Heap)
    key_retention: Heap[str, int] = field(default_factory=Heap)

    @property
    def is_paused(self) -> bool:
        return None in self.pauses

    @property
    def live_count(self) -> int:
        """The number of pending and processing jobs."""
        return len(self.jobs) - len(self.by_category["done"]) - len(self.by_category["dead"])

    # Job lifecycle

    def insert(self, job: Job) -> None:
        """Store a job. If it is live, it joins its group."""
        self.jobs[job.id] = job
        self.orphans.discard(job.id)
        if job.group is not None and job.finished_at is None:
            group = self.groups.get(job.group) or Group(job.group, job.priority)
            self.groups[group.name] = group
            group.jobs[job.id] = job
            group.last_id = max(group.last_id, job.id)
            if self.options.transport:
                job.priority = group.priority
        self.reindex(job)
        if job.batch is not None and job.state != "done":
            self.by_batch.setdefault((job.batch, job.state == "dead"), set()).add(job)

    def remove(self, job: Job) -> None:
        """Reverse `insert`. A group is deleted along with its last job."""
        del self.jobs[job.id]
        if job.id in self.checkpoints:
            self.orphans.add(job.id)
        group = self.group_of(job)
        self._unindex(job, group)
        if group:
            del group.jobs[job.id]
            self.update_head(group)
            if not group.jobs:
                del self.groups[group.name]
        if job.batch is not None and job.state != "done":
            members = job.batch, job.state == "dead"
            self.by_batch[members].remove(job)
            if not self.by_batch[members]:
                del self.by_batch[members]

    def finish(self, job: Job, state: rows.State, at: int) -> None:
        """Mark a live job as done or dead. A done job is only kept if it has `keep_done`."""
        self.remove(job)
        self.release_key(job, at=job.key_until)
        job.state, job.finished_at = state, at
        job.claim = job.parked_until = None
        if state == "dead" or job.options.keep_done:
            self.insert(job)

    def get_checkpoint(self, job_id: int, name: str) -> str | None:
        """Return the value of a job's checkpoint."""
        row = self.checkpoints.get(job_id, {}).get(name)
        return None if row is None else row.value

    def put_checkpoint(self, checkpoint: rows.CheckpointRow) -> None:
        """Insert or replace a checkpoint."""
        self.checkpoints.setdefault(checkpoint.job_id, {})[checkpoint.name] = checkpoint
        if checkpoint.job_id not in self.jobs:
            self.orphans.add(checkpoint.job_id)

    def signal(self, checkpoint: rows.CheckpointRow) -> None:
        """Insert a checkpoint, and make its job due if that ends the job's wait."""
        self.put_checkpoint(checkpoint)
        job, get = self.jobs.get(checkpoint.job_id), partial(self.get_checkpoint, checkpoint.job_id)
        if job is None or not job.is_delayed(self.now) or job.is_expired(self.now):
            return
        if wakes_job(checkpoint.name, get(rules.WAITING_CHECKPOINT), get):
            job.run_at, job.parked_until = self.now, None
            self.reindex(job)

    def holds_group(self, job: Job) -> bool:
        """Whether a job is a workflow that goes before the lower IDs of its ordered group."""
        return self.get_checkpoint(job.id, STARTED) == rules.HOLDS_GROUP

    def release_group(self, job: Job) -> None:
        """Make a workflow wait for its turn again. Reindex it afterwards."""
        if self.holds_group(job):
            self.put_checkpoint(self.checkpoints[job.id][STARTED]._replace(value=NO_VALUE))

    def group_of(self, job: Job) -> Group | None:
        """Return a live job's group."""
        return None if job.group is None or job.finished_at is not None else self.groups[job.group]

    # Indexing

    def reindex(self, job: Job) -> None:
        """Bring a stored job's index entries up to date."""
        group = self.group_of(job)
        self._unindex(job, group)
        job.category = job.categorize(self.now)
        self.by_category[job.category].add(job.id)

        if job.finished_at is not None:
            keep = job.options.keep_done if job.state == "done" else job.options.keep_dead
            if keep is not None:
                job.push_to(self.job_retention, job.finished_at + keep)
            return

        if (change_at := job.next_change(self.now)) is not None:
            job.push_to(self.timers, change_at)
        if job.is_expired(self.now):
            job.add_to(self.expired)
        elif job.state == "pending" and job.run_at <= self.now:
            job.push_to(self.backlog, job.run_at)
        self._index_for_claims(job, group)
        if group:
            self.update_head(group)

    def _index_for_claims(self, job: Job, group: Group | None) -> None:
        # A locked job keeps running past its deadline, because its transaction may still commit.
        if job.claim and (job.id in self.locked or not rules.is_lease_expired(job.claim.claim_expires_at, self.now)):
            job.add_to(self.running)
            if group:
                job.add_to(group.running)
        elif group and job.parked_until is not None and job.parked_until >= self.now:
            group.parked = job
        elif job in self.expired:
            return
        elif job.claim and job.is_exhausted:
            job.add_to(self.exhausted)
        elif group and self.options.ordered:
            # Delayed jobs are included, so that they block their successors.
            job.push_to(group.waiting, (not self.holds_group(job), job.id))
        elif group and not job.is_delayed(self.now):
            job.push_to(group.waiting, (-job.priority, job.run_at, job.id))
        elif not group and self.is_available(job):
            job.push_to(self._ready_heap(job), self.sort_key(job, None))

    def _unindex(self, job: Job, group: Group | None) -> None:
        if job.category is not None:
            self.by_category[job.category].remove(job.id)
            job.category = None
        while job.indexes:
            job.indexes.pop().discard(job)
        if group and group.parked is job:
            group.parked = None

    # Claim order

    def first_ready(self, min_priority: int | None = None, *, skip_suspects: bool = False) -> Job | None:
        """Return the next job to claim, ignoring queue-wide limits and pauses."""
        candidates = [heap.find(lambda job: not (skip_suspects and job.is_suspect)) for heap in self.ready.values()]
        for _, job in sorted(filter(None, candidates)):
            if min_priority is None or job.priority >= min_priority:
                return job
        return None

    def sort_key(self, job: Job, last_claim: LastClaim | None) -> SortKey:
        """Return a ready job's position, given its group's last claim at the same priority."""
        if job.group is None:
            return -job.priority, job.run_at, job.id
        if self.options.transport:
            # New groups go first, followed by the least recently served.
            return (1, last_claim.token) if last_claim else (0, job.id)
        # Each claim moves the group to the back, which yields the round robin.
        ready_since = max(job.run_at, job.enqueued_at), job.id
        return -job.priority, *max(ready_since, last_claim or ready_since)

    def is_available(self, job: Job) -> bool:
        """Whether a waiting job is neither delayed nor locked."""
        return not job.is_delayed(self.now) and job.id not in self.locked

    def update_head(self, group: Group) -> None:
        """Make a group's next job ready, unless something blocks it."""
        if group.head:
            self._ready_heap(group.head).discard(group.head)
            group.head = None
        if self.group_capacity(group) > 0 and (job := group.next_job) and self.is_available(job):
            group.head = job
            self._ready_heap(job).push(job, self.sort_key(job, group.last_claims.get(job.priority)))

    def group_capacity(self, group: Group) -> int:
        """Return how many more of a group's jobs may start now."""
        if group.parked or group.name in self.pauses:
            return 0
        options = self.group_options(group.name)
        capacity = (options.max_running_per_group or sys.maxsize) - len(group.running)
        if options.rate_per_group is None:
            return capacity
        full_at = self.group_full_at.get(group.name, 0)
        return min(capacity, rules.available_starts(full_at, rates.load(options.rate_per_group), self.now))

    def group_options(self, group: str | None) -> rows.QueueOptions:
        """Return the queue's options with a group's override applied."""
        return rules.apply_override(self.options, self.overrides[group]) if group in self.overrides else self.options

    def group_rate(self, group: str) -> Rate | None:
        """Return the rate limit that applies to a group."""
        rate = self.group_options(group).rate_per_group
        return None if rate is None else rates.load(rate)

    def _ready_heap(self, job: Job) -> Heap[Job, SortKey]:
        # A queue needs one heap. A transport filters by priority without sorting by it, so it needs one per priority.
        level = job.priority if self.options.transport else 0
        if level not in self.ready:
            self.ready = {other: heap for other, heap in self.ready.items() if heap}
            self.ready[level] = Heap()
        return self.ready[level]

    # Time, pauses and group rates

    def advance(self, now: int) -> None:
        """Move to the current time and fire the timers that are due."""
        previous, self.now = self.now, now
        if now < previous:
            self._rewind(previous)
        for target in self.timers.pop_until(now):
            if isinstance(target, Job):
                self.reindex(target)
            else:
                self.refresh(target)

    def _rewind(self, previous: int) -> None:
        """Recover from a clock that moved backward. Jobs that were due stay due."""
        self.clamp_rates()
        for job in self.jobs.values():
            if job.is_delayed(self.now) and job.run_at <= previous:
                job.run_at = self.now
            self.reindex(job)

    def pause(self, group: str | None, reason: str | None, until: int | None, at: int) -> None:
        """Start or update the pause of a group, or of the queue if `group` is `None`."""
        current = self.pauses.get(group)
        self.pauses[group] = rows.Pause(current.since if current else at, until, reason)
        self.refresh(group)

    def refresh(self, group: str | None) -> None:
        """Re-evaluate a group's pause and rate limit, or the queue's pause, and set a timer for when it ends."""
        pause = self.pauses.get(group)
        if pause and pause.until is not None and pause.until <= self.now:
            del self.pauses[group]
            pause = None
        blocked_until = pause.until if pause else self.throttled_until(group)
        if blocked_until is None:
            self.timers.discard(group)
        else:
            self.timers.push(group, blocked_until)
        if group in self.groups:
            self.update_head(self.groups[group])

    def throttled_until(self, group: str | None) -> int | None:
        """Return when a group's rate limit allows its next claim, or `None` if it does now."""
        if group is None or (rate := self.group_rate(group)) is None:
            return None
        starts_at = rules.next_start(self.group_full_at.get(group, 0), rate, self.now)
        return starts_at if starts_at > self.now else None

    def clamp_rates(self) -> None:
        """Forgive the groups' debt beyond one burst, which a slower rate or a backward clock leaves behind."""
        for group in list(self.group_full_at):
            self.clamp_rate(group)

    def clamp_rate(self, group: str) -> None:
        """Do that for one group, and re-evaluate whether it is blocked."""
        if (rate := self.group_rate(group)) is None:
            self.group_full_at.discard(group)
        elif self.group_full_at.get(group, 0) > (latest := rules.max_full_at(rate, self.now)):
            self.group_full_at.push(group, latest)
        self.refresh(group)

    # Unique keys

    def key_holder(self, key: str) -> int | None:
        """Return the ID of the job that holds a unique key. A job that can never run again counts as finished."""
        holder = self.unique_keys.get(key)
        if holder is None:
            return None
        job = self.jobs.get(holder.job_id)
        can_run = job is not None and job.finished_at is None and job not in self.expired and job not in self.exhausted
        return holder.job_id if can_run or holder.is_retained(self.now) else None

    def acquire_key(self, job: Job) -> None:
        """Make a job the holder of its unique key."""
        if job.unique_key is not None:
            self.unique_keys[job.unique_key] = job.as_key_holder()
            self.key_retention.discard(job.unique_key)

    def release_key(self, job: Job, at: int | None = None) -> None:
        """Release a job's unique key now or at a given time, unless another job has taken it over."""
        if job.unique_key in self.unique_keys and self.unique_keys[job.unique_key].job_id == job.id:
            self.key_retention.push(job.unique_key, self.now if at is None else at)
            self.prune_keys()

    def prune_keys(self, limit: float = math.inf) -> int:
        """Delete up to `limit` unique keys whose release time has come, and return their number."""
        keys = self.key_retention.pop_until(self.now, limit)
        for key in keys:
            del self.unique_keys[key]
        return len(keys)


@dataclass(slots=True)
class MetricInterval:
    """The metrics of one minute or hour."""

    tasks: dict[tuple[str, str], rows.NewMetric] = field(default_factory=dict)
    """By queue and task name, which is empty for jobs that are not tasks."""
    ready: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class StoreState:
    """Everything in a store."""

    now: int = 0
    """The time of the current operation."""
    last_id: int = 0
    is_incomplete: bool = False
    queues: dict[str, QueueState] = field(default_factory=dict)
    limits: dict[str, Limit] = field(default_factory=dict)
    schedules: dict[str, rows.ScheduleRow] = field(default_factory=dict)
    batches: dict[int, Batch] = field(default_factory=dict)
    batch_retention: Heap[Batch, int] = field(default_factory=Heap)
    locks: set[Resource] = field(default_factory=set)
    workers: dict[str, rows.WorkerRow] = field(default_factory=dict)
    metrics: dict[tuple[rows.Resolution, int], MetricInterval] = field(default_factory=dict)
    audit_log: deque[rows.AuditRow] = field(default_factory=lambda: deque(maxlen=rules.MAX_AUDIT_ENTRIES))

    @property
    def pause(self) -> rows.Pause | None:
        """The pause of the whole store."""
        return self.queue(rules.BINDINGS_QUEUE).pauses.get(None) if rules.BINDINGS_QUEUE in self.queues else None

    def next_id(self) -> int:
        """Return a new job ID, batch ID, claim token or schedule version."""
        self.last_id += 1
        return self.last_id

    def queue(self, name: str, *, create: bool = False) -> QueueState:
        """Return a queue as of now. An unknown queue is empty, and is only stored with `create`."""
        queue = self.queues.get(name) or QueueState(name, self.now)
        if create:
            self.queues[name] = queue
        queue.advance(self.now)
        return queue

    def queues_in_use(self) -> list[QueueState]:
        """Return the queues that have jobs, options, an override or a pause, sorted by name."""
        queues = map(self.queue, sorted(self.queues))
        return [queue for queue in queues if queue.jobs or queue.explicit_options or queue.overrides or queue.pauses]

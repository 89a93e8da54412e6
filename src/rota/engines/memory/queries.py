"""Read-only queries on a queue."""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import get_args

from rota.engines.memory import limits
from rota.engines.memory.claim import next_due
from rota.engines.memory.indexes import IdSet
from rota.engines.memory.models import Category, Group, Job
from rota.engines.memory.state import QueueState, StoreState
from rota.model import explain, rules
from rota.model.rows import ErrorGroupRow, ExplainInput, GroupRow, JobRow, RowFilter, StatsRow


def get(store: StoreState, queue: QueueState, job_id: int) -> JobRow | None:
    """Return a job in any state."""
    return queue.jobs[job_id].to_row() if job_id in queue.jobs else None


def watch(store: StoreState, queue: QueueState, job_id: int) -> JobRow | None:
    """Like `get`, without the payload of a live job."""
    row = get(store, queue, job_id)
    return row._replace(payload="") if row and row.finished_at is None else row


def find_key(store: StoreState, queue: QueueState, unique_key: str) -> int | None:
    return queue.key_holder(unique_key)


def list_jobs(
    store: StoreState,
    queue: QueueState,
    where: RowFilter,
    limit: int,
    after: int | None,
    newest_first: bool = False,
    brief: bool = False,
) -> tuple[list[JobRow], int | None]:
    """Return a page of matching jobs, and the cursor of the next page."""
    return page(scan(queue, where, after, newest_first), where, limit, brief)


def page(candidates: Iterator[Job], where: RowFilter, limit: int, brief: bool) -> tuple[list[JobRow], int | None]:
    """Like `list_jobs`, given the result of `scan`."""
    rows: list[JobRow] = []
    size = 0
    for examined, job in enumerate(candidates, start=1):
        if matches(job, where):
            rows.append(_without_values(job.to_row()) if brief else job.to_row())
            size += rules.job_size(rows[-1])
        if len(rows) == limit or size >= rules.PAGE_BYTES or examined == rules.SEARCH_LIMIT:
            return rows, job.id
    return rows, None


def _without_values(row: JobRow) -> JobRow:
    return row._replace(payload="", result=None, failures=row.failures if row.finished_at is None else None)


def scan(queue: QueueState, where: RowFilter, after: int | None = None, reverse: bool = False) -> Iterator[Job]:
    """Yield the candidates for a filter in ID order. The caller checks them with `matches`."""
    if where.ids is None:
        indexes = [queue.by_category[category] for category in _categories(where)]
    else:
        indexes = [IdSet(job_id for job_id in where.ids if job_id in queue.jobs)]
    for job_id in heapq.merge(*(index.scan(after, reverse) for index in indexes), reverse=reverse):
        yield queue.jobs[job_id]


def _categories(where: RowFilter) -> tuple[Category, ...]:
    if where.waiting is not None:
        return (where.waiting,)
    if where.state == "pending":
        return "due", "scheduled", "retrying"
    return get_args(Category) if where.state is None else (where.state,)


def matches(job: Job, where: RowFilter) -> bool:
    """Whether a job satisfies a filter, apart from its `ids`."""
    return (
        where.state in (None, job.state)
        and where.waiting in (None, job.category)
        and where.group in (None, job.group)
        and where.name in (None, job.name)
        and where.batch in (None, job.batch)
        and where.reason in (None, job.reason)
        and where.cause in (None, job.cause)
        and (where.since is None or where.since <= _died_at(job))
        and (where.until is None or _died_at(job) < where.until)
        and (where.error is None or where.error in (job.last_error or "") or where.error in (job.cause or ""))
    )


def _died_at(job: Job) -> int:
    return job.finished_at or 0


def failures(store: StoreState, queue: QueueState, where: RowFilter, limit: int) -> list[ErrorGroupRow]:
    """Group the matching dead jobs by cause, most frequent first."""
    by_cause = defaultdict(list)
    for job in scan(queue, RowFilter("dead")):
        if job.cause is not None and matches(job, where):
            by_cause[job.cause].append(job)
    rows = [_error_group(cause, by_cause[cause], store.now) for cause in sorted(by_cause)[: rules.CAUSE_LIMIT]]
    return sorted(rows, key=lambda row: -row.jobs)[:limit]


def _error_group(cause: str, jobs: list[Job], now: int) -> ErrorGroupRow:
    jobs = sorted(jobs, key=_died_at)
    capped = len(jobs) > rules.COUNT_LIMIT
    return ErrorGroupRow(
        cause=cause,
        jobs=min(len(jobs), rules.COUNT_LIMIT),
        capped=capped,
        first_at=_died_at(jobs[0]),
        last_at=_died_at(jobs[-1]),
        example=jobs[-1].id,
        last_error=jobs[-1].last_error or cause,
        minutes=rules.count_minutes(map(_died_at, jobs), now, capped=capped),
    )


def groups(store: StoreState, queue: QueueState, limit: int, after: str | None, paused: bool = False) -> list[GroupRow]:
    """Return a page of groups, or of paused groups, sorted by name."""
    names = queue.pauses.keys() if paused else queue.pauses.keys() | queue.groups.keys()
    page = heapq.nsmallest(limit, (name for name in names if name is not None and (after is None or name > after)))
    return [_group_row(queue, queue.groups.get(name) or Group(name, priority=0)) for name in page]


def paused_among(store: StoreState, queue: QueueState, groups: Sequence[str]) -> set[str]:
    """Return those of the groups that are paused."""
    return {group for group in groups if group in queue.pauses}


def largest_groups(store: StoreState, queue: QueueState, limit: int) -> list[GroupRow]:
    """Return the groups with the most jobs that are due."""
    counts = Counter(job.group for job in queue.backlog if job.group is not None)
    largest = heapq.nsmallest(limit, counts, key=lambda name: (-counts[name], name))
    return [_group_row(queue, queue.groups[name])._replace(due=counts[name]) for name in largest]


def _group_row(queue: QueueState, group: Group) -> GroupRow:
    options = queue.group_options(group.name)
    jobs = list(islice(group.jobs.values(), rules.GROUP_COUNT_LIMIT))
    return GroupRow(
        name=group.name,
        jobs=len(jobs),
        running=len(group.running),
        priority=max((job.priority for job in jobs), default=0),
        oldest_at=min((job.enqueued_at for job in jobs), default=None),
        last_claimed_at=max((claim.at for claim in group.last_claims.values()), default=None),
        pause=queue.pauses.get(group.name),
        limited_by=explain.explain_group_limits(options, len(group.running), queue.throttled_until(group.name)),
    )


def explain_input(store: StoreState, queue: QueueState, job_id: int | None, group: str | None) -> ExplainInput:
    """Return the state that decides whether a job, or a group's next job, can be claimed."""
    job = None if job_id is None else get(store, queue, job_id)
    if job is not None:
        group = job.group
    state = None if group is None else queue.groups.get(group)
    next_job = state.next_job.to_row() if state and state.next_job else None
    options = queue.group_options(group)
    running = sorted(state.running, key=lambda job: job.id)[: options.max_running_per_group or 1] if state else []
    return ExplainInput(
        now=store.now,
        options=options,
        queue_pause=queue.pauses.get(None),
        group_pause=None if group is None else queue.pauses.get(group),
        job=next_job if job_id is None else job,
        ahead=next_job if job and next_job and next_job.id != job.id else None,
        running=tuple(map(Job.to_row, running)),
        limits=[limits.to_row(store, limit) for limit in queue.limits],
        group_starts_at=queue.throttled_until(group),
        store_pause=store.pause,
    )


def stats(store: StoreState, queue: QueueState) -> StatsRow:
    """Count the queue's jobs."""
    count = {category: len(queue.by_category[category]) for category in get_args(Category)}
    pending = count["due"] + count["scheduled"] + count["retrying"]
    counts, capped = rules.cap_counts([pending, count["processing"], count["done"], count["dead"]])
    return StatsRow(
        *counts,
        capped=capped,
        ready=min(len(queue.backlog), rules.COUNT_LIMIT),
        retrying=min(count["retrying"], rules.COUNT_LIMIT),
        oldest_ready_at=_oldest_ready_at(queue),
        next_due_at=next_due(store, queue).due_at,
        pause=queue.pauses.get(None),
        paused_groups=min(len(queue.pauses) - queue.is_paused, rules.COUNT_LIMIT),
        store_pause=store.pause,
        now=store.now,
        limits=[limits.to_row(store, limit) for limit in queue.limits],
    )


def _oldest_ready_at(queue: QueueState) -> int | None:
    """Return the earliest ready time of the due jobs outside blocked groups."""

    def is_unblocked(job: Job) -> bool:
        return job in queue.backlog and ((group := queue.group_of(job)) is None or group.head is not None)

    if queue.backlog and is_unblocked(oldest := queue.backlog.first()[1]):
        return oldest.run_at
    heads = chain.from_iterable(queue.ready.values())
    sample = chain(islice(queue.backlog, rules.COUNT_LIMIT), islice(heads, rules.COUNT_LIMIT))
    return min((job.run_at for job in sample if is_unblocked(job)), default=None)


def count_unblocked(store: StoreState, queue: QueueState) -> int:
    """Count the ready jobs that their groups would let start now."""
    heads = islice(chain.from_iterable(queue.ready.values()), rules.COUNT_LIMIT)
    groups = map(queue.group_of, heads)
    return sum(1 if group is None else min(queue.group_capacity(group), len(group.waiting)) for group in groups)

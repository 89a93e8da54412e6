"""Claiming jobs, and predicting what a claim will get and when."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import takewhile

from rota.engines.memory import limits
from rota.engines.memory.indexes import Heap
from rota.engines.memory.models import Group, Job, LastClaim, SortKey
from rota.engines.memory.settle import dead_letter
from rota.engines.memory.state import QueueState, StoreState
from rota.model import rules
from rota.model.checkpoints import MAX_CLAIMED_BYTES, MAX_CLAIMED_NAMES
from rota.model.rows import Claim, ClaimRequest, ClaimResult, JobRow, NextDue
from rota.serialization.codecs import to_json
from rota.utils import forks
from rota.utils.units import utf8_size


def claim(store: StoreState, queue: QueueState, request: ClaimRequest) -> ClaimResult:
    """Dead-letter exhausted jobs, then lease ready jobs in queue order."""
    if queue.inherited:
        _check_not_inherited(queue)
    dead_ids = _dead_letter_exhausted(store, queue) if queue.exhausted else []
    capacity = limits.capacity(store, queue, request.total)
    claims: list[Claim] = []
    skip_suspects, bytes_left = request.suspects == "none", request.max_bytes or math.inf
    while len(claims) < capacity and (job := queue.first_ready(request.min_priority, skip_suspects=skip_suspects)):
        # Jobs beyond `request.n` are prefetched, and wait in the worker. A last attempt must not be one of them: if the
        # worker crashed, the job would be dead-lettered without ever having started.
        if len(claims) >= request.n and rules.is_exhausted(job.attempts + 1, job.options.max_attempts):
            break
        if request.keep_dead is not None and job.options.keep_dead is None:
            job.options = job.options._replace(keep_dead=request.keep_dead)
        visibility = request.visibility or job.options.visibility
        claims.append(_lease(queue, job, store.next_id(), request.worker_id, visibility))
        bytes_left -= claims[-1].payload_bytes
        if bytes_left <= 0 or (request.suspects == "first" and claims[-1].is_suspect):
            break
    limits.consume(queue, len(claims))
    return ClaimResult(claims, dead_ids)


def _check_not_inherited(queue: QueueState) -> None:
    """Refuse a forked child's claim while jobs that it inherited are waiting."""
    jobs = [job for job_id in queue.inherited if (job := queue.jobs.get(job_id)) and job.finished_at is None]
    if not queue.running.issuperset(jobs):
        raise forks.copied_jobs_error(f"queue {queue.name!r}")
    queue.inherited = {job.id for job in jobs}


def _dead_letter_exhausted(store: StoreState, queue: QueueState) -> list[int]:
    ids = sorted(job.id for job in queue.exhausted)
    for job_id in ids:
        job = queue.jobs[job_id]
        assert job.claim is not None
        job.failures = rules.add_lost_attempt(job.failures, job.attempts, job.claim)
        dead_letter(store, queue, job, rules.MAX_ATTEMPTS, queue.now)
    return ids


def _lease(queue: QueueState, job: Job, token: int, worker_id: str, visibility: int) -> Claim:
    if job.unique_key is not None and job.key_until is None:
        queue.release_key(job)
        job.unique_key = None
    if group := queue.group_of(job):
        group.last_claims[job.priority] = LastClaim(queue.now, token)
        limits.consume_group_rate(queue, group.name)
    is_redelivered = job.state == "processing"
    job.has_lost_lease |= is_redelivered
    job.state = "processing"
    job.attempts += 1
    job.parked_until = None
    job.claim = Claim(
        id=job.id,
        token=token,
        group=job.group,
        name=job.name,
        payload=job.payload,
        headers=job.headers,
        priority=job.priority,
        attempts=job.attempts,
        max_attempts=job.options.max_attempts,
        releases=job.releases,
        run_at=job.run_at,
        enqueued_at=job.enqueued_at,
        expires_at=job.expires_at,
        worker_id=worker_id,
        claimed_at=queue.now,
        claim_expires_at=queue.now + visibility,
        last_error=job.last_error,
        visibility=visibility,
        backoff=job.options.backoff,
        keep_done=job.options.keep_done,
        has_lost_lease=job.has_lost_lease,
        is_redelivered=is_redelivered,
        checkpoints=_encode_checkpoints(queue, job) if job.id in queue.checkpoints else "{}",
    )
    queue.reindex(job)
    return job.claim


def _encode_checkpoints(queue: QueueState, job: Job) -> str | None:
    values = {name: row.value for name, row in queue.checkpoints[job.id].items() if name < rules.OUTPUT_PREFIX}
    if len(values) > MAX_CLAIMED_NAMES or sum(map(utf8_size, values.values())) > MAX_CLAIMED_BYTES:
        return None
    return to_json(values)


def peek(store: StoreState, queue: QueueState, n: int) -> list[JobRow]:
    """Return the jobs that a claim would get, by replaying the round robin on a scratch heap."""
    n = limits.capacity(store, queue, n)
    # A claim would pause these groups when it dead-letters their exhausted jobs.
    paused = {job.group for job in queue.exhausted if job.group and queue.options.on_dead == "pause"}
    ready: Heap[Job, SortKey] = Heap()
    for heap in queue.ready.values():
        for job in heap.smallest(n + len(paused)):
            if job.group not in paused:
                ready.push(job, heap.get(job, ()))

    rows: list[JobRow] = []
    successors: dict[Group, Iterator[Job]] = {}
    while ready and len(rows) < n:
        _, job = ready.pop()
        rows.append(job.to_row())
        group = queue.group_of(job)
        if group is None:
            continue
        if group not in successors:
            waiting = group.waiting.smallest(min(n, queue.group_capacity(group)))
            successors[group] = takewhile(queue.is_available, waiting[1:])
        if successor := next(successors[group], None):
            last_claims = group.last_claims | {job.priority: LastClaim(queue.now, store.last_id + len(rows))}
            ready.push(successor, queue.sort_key(successor, last_claims.get(successor.priority)))
    return rows


def next_due(store: StoreState, queue: QueueState, elapsed: int = 0) -> NextDue:
    """Return when to repeat a claim that started `elapsed` microseconds ago and found nothing."""
    next_timer = queue.timers.first()[0] if queue.timers else None
    pause = rules.longest_pause([queue.pauses.get(None), store.pause])
    due_at = pause.until if pause else next_timer
    has_ready = queue.first_ready() is not None and not pause
    rates = [(limit.full_at, limit.rate, limit.debt) for limit in queue.limits]
    starts_at = rules.next_allowed_start(rates, queue.now, queue.now - elapsed)
    has_running_limit = any(limit.max_running is not None for limit in queue.limits)
    return rules.next_due(
        queue.now, due_at, has_ready=has_ready, starts_at=starts_at, has_running_limit=has_running_limit
    )


def poll(store: StoreState, names: Sequence[str]) -> dict[str, NextDue]:
    """Return when each of the non-empty queues may have work for a claim."""
    result = {}
    for name in names:
        if name in store.queues and store.queues[name].live_count:
            queue = store.queue(name)
            due = next_due(store, queue)
            has_work = queue.exhausted or (queue.first_ready() and limits.capacity(store, queue, 1))
            result[name] = due._replace(due_at=store.now) if has_work else due
    return result

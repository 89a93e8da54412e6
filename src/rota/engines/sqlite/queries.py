"""Read-only views of queues and groups: counts, due times, and the input for `explain`.

All but `largest_groups` have bounded cost.
"""

from collections.abc import Sequence

from rota.engines.sqlite import groups, limits, overrides
from rota.engines.sqlite.claim import DUE_TIMERS, DUE_TIMERS_EXCEPT_LEASES, claimable_priorities
from rota.engines.sqlite.database import Database, to_json
from rota.engines.sqlite.options import parse_queue
from rota.engines.sqlite.pauses import IN_EFFECT, blocking_pause, get_pause, store_pause
from rota.engines.sqlite.rows import (
    CLAIMABLE_JOBS,
    EXPIRED_LEASES,
    GROUP_NAME,
    HAS_VALID_LEASE,
    HOLDS_GROUP,
    LEASED_JOBS,
    LIVE_ROW,
    NOT_EXPIRED,
    RETRYING_JOBS,
    TIMERS,
    Stage,
    StoredQueue,
    get_job,
)
from rota.model import explain, rates, rules
from rota.model.rows import ExplainInput, GroupRow, JobRow, NextDue, OverviewRow, StatsRow

TIMER_STAGES = "(SELECT 'active' AS name UNION ALL SELECT 'delayed' UNION ALL SELECT 'ready') AS stages"
IS_READY = f"token IS NULL AND run_at <= :now AND {NOT_EXPIRED}"
NEWLY_DUE_JOBS = f"{TIMERS} AND stage = 'delayed' AND valid_until < :now"
GROUP_IN_STAGE = "rota_jobs WHERE group_id = :group_id AND stage ="
PAUSED_GROUPS = f"rota_pauses WHERE queue_id = :queue_id AND group_name > :after AND {IN_EFFECT}"

POLL = f"""
    SELECT q.name, q.id, q.options,
        EXISTS (SELECT 1 FROM rota_jobs INDEXED BY rota_jobs_claimable WHERE queue_id = q.id AND sequence IS NOT NULL),
        (SELECT min((
            SELECT min(valid_until) FROM rota_jobs INDEXED BY rota_jobs_timers
            WHERE queue_id = q.id AND stage = stages.name AND valid_until IS NOT NULL)) + 1 FROM {TIMER_STAGES})
    FROM json_each(:names) AS wanted CROSS JOIN rota_queues AS q ON q.name = wanted.value
    WHERE EXISTS (SELECT 1 FROM rota_jobs WHERE queue_id = q.id)"""

# A group with ready jobs has a head that is claimable or has a timer, unless it is at its limit or paused. This leaves
# out the groups that only have delayed jobs, of which there may be one per job.
GROUPS_WITH_READY_JOBS = f"""
    SELECT DISTINCT group_id AS id FROM (
        SELECT group_id FROM {CLAIMABLE_JOBS}
        UNION ALL
        SELECT group_id FROM {TIMERS} AND stage IN ('active', 'ready') AND sequence IS NULL
        UNION ALL
        SELECT g.id FROM rota_pauses AS p CROSS JOIN rota_groups AS g ON g.queue_id = p.queue_id AND name = group_name
        WHERE p.queue_id = :queue_id
        LIMIT {2 * rules.COUNT_LIMIT})"""

# Ready jobs are claimable, have become due since the last claim, or wait behind the head of their group.
COUNT_READY = f"""
    SELECT group_id, count(*), min(run_at) FROM (
        SELECT group_id, run_at FROM {CLAIMABLE_JOBS} AND {IS_READY}
        UNION ALL
        SELECT group_id, run_at FROM {NEWLY_DUE_JOBS} AND {IS_READY}
        UNION ALL
        SELECT group_id, run_at FROM {TIMERS} AND stage = 'active' AND valid_until <= :now AND {IS_READY}
        UNION ALL
        SELECT group_id, run_at FROM (
            SELECT group_id, run_at, expires_at, token
            FROM ({GROUPS_WITH_READY_JOBS}) AS g
            CROSS JOIN rota_jobs ON group_id = g.id AND stage = 'ready'
            WHERE sequence IS NULL LIMIT {rules.COUNT_LIMIT})
        WHERE {IS_READY}
        LIMIT :limit)
    GROUP BY group_id ORDER BY 3"""


def queue_names(db: Database) -> list[str]:
    """Return the sorted names of the queues that have jobs, options, an override or a pause."""
    return db.column(
        f"""SELECT name FROM rota_queues AS q
        WHERE options <> '{{}}'
            OR EXISTS (SELECT 1 FROM rota_jobs WHERE queue_id = q.id)
            OR EXISTS (SELECT 1 FROM rota_finished_jobs WHERE queue_id = q.id)
            OR EXISTS (SELECT 1 FROM rota_pauses WHERE queue_id = q.id AND {IN_EFFECT})
        ORDER BY name"""
    )


def poll(db: Database, names: Sequence[str]) -> dict[str, NextDue]:
    """Return when each non-empty queue may have work for a claim."""
    due = {}
    for name, queue_id, options, has_claimable, timer_at in db.all(POLL, names=to_json(list(names))):
        queue = parse_queue(name, queue_id, options)
        due_at = _earliest(timer_at, _claimable_at(db, queue) if has_claimable else None)
        if limits.has_clock_moved_back(db, queue):
            due_at = db.now
        has_running_limit = any(limit.max_running is not None for limit in limits.load(db, queue.limit_keys))
        if due_at is not None or has_running_limit:
            due[name] = NextDue(db.now, due_at, has_running_limit)
    return due


def _claimable_at(db: Database, queue: StoredQueue) -> int | None:
    """Return when the pauses and the queue's limits allow a claim, or `None` if that is not just a matter of time."""
    if pause := blocking_pause(db, queue):
        return pause.until
    usage = limits.usage(db, queue)
    if any(limit.max_running is not None and limit.running >= limit.max_running for limit in usage):
        return None
    return max([db.now, *(limit.next_start_at for limit in usage if limit.next_start_at is not None)])


def next_due(db: Database, queue: StoredQueue, elapsed: int = 0) -> NextDue:
    """Return when to repeat a claim that started `elapsed` microseconds ago and found nothing."""
    has_due_timers = db.count(DUE_TIMERS, 1, queue_id=queue.id)
    return _next_due(db, queue, db.now + 1 if has_due_timers else _next_timer(db, queue), elapsed)


def _next_timer(db: Database, queue: StoredQueue) -> int | None:
    timer_at: int | None = db.scalar(
        f"""SELECT min((SELECT min(valid_until) FROM {TIMERS} AND stage = stages.name AND valid_until >= :now)) + 1
        FROM {TIMER_STAGES}""",
        queue_id=queue.id,
    )
    return timer_at


def _next_due(db: Database, queue: StoredQueue, timer_at: int | None, elapsed: int) -> NextDue:
    pause = blocking_pause(db, queue)
    queue_limits = limits.load(db, queue.limit_keys)
    states = [(limit.full_at, limit.rate, limit.debt) for limit in queue_limits]
    return rules.next_due(
        db.now,
        pause.until if pause else timer_at,
        has_ready=pause is None and db.count(CLAIMABLE_JOBS, 1, queue_id=queue.id) > 0,
        group_starts_at=limits.next_group_start(db, queue),
        starts_at=rules.next_allowed_start(states, db.now, db.now - elapsed),
        has_running_limit=any(limit.max_running is not None for limit in queue_limits),
    )


def stats(db: Database, queue: StoredQueue) -> StatsRow:
    """Count a queue's jobs."""

    def count(source: str) -> int:
        return db.count(source, rules.COUNT_LIMIT + 1, queue_id=queue.id)

    counts, capped = rules.cap_counts(
        [
            count("rota_jobs WHERE queue_id = :queue_id AND token IS NULL"),
            count(LEASED_JOBS) + count(EXPIRED_LEASES),
            count("rota_finished_jobs WHERE queue_id = :queue_id AND state = 'done'"),
            count("rota_finished_jobs WHERE queue_id = :queue_id AND state = 'dead'"),
        ]
    )
    ready, oldest_ready_at = count_ready(db, queue)
    return StatsRow(
        *counts,
        ready=ready,
        capped=capped,
        oldest_ready_at=oldest_ready_at,
        next_due_at=_next_due(db, queue, _next_timer(db, queue), 0).due_at,
        pause=get_pause(db, queue),
        now=db.now,
        limits=limits.usage(db, queue),
        retrying=db.count(RETRYING_JOBS, rules.COUNT_LIMIT, queue_id=queue.id),
        paused_groups=db.count(PAUSED_GROUPS, rules.COUNT_LIMIT, queue_id=queue.id, after=""),
        store_pause=store_pause(db),
    )


def overview(db: Database, queue: StoredQueue, ready_limit: int) -> OverviewRow:
    """Summarize a queue, more cheaply than `stats`."""
    ready, oldest_ready_at = count_ready(db, queue, ready_limit)
    return OverviewRow(
        name=queue.name,
        ready=ready,
        running=db.count(LEASED_JOBS, rules.COUNT_LIMIT, queue_id=queue.id),
        oldest_ready_at=oldest_ready_at,
        has_dead=db.count("rota_finished_jobs WHERE queue_id = :id AND state = 'dead'", 1, id=queue.id) > 0,
        has_paused_groups=db.count(PAUSED_GROUPS, 1, queue_id=queue.id, after="") > 0,
        pause=get_pause(db, queue),
        retrying=db.count(RETRYING_JOBS, rules.COUNT_LIMIT, queue_id=queue.id),
    )


def count_ready(db: Database, queue: StoredQueue, limit: int = rules.COUNT_LIMIT) -> tuple[int, int | None]:
    """Return the capped number of ready jobs and the ready time of the oldest outside blocked groups."""
    by_group = db.all(COUNT_READY, queue_id=queue.id, limit=limit)
    count, examined = sum(count for _, count, _ in by_group), by_group[: rules.LATENCY_GROUP_LIMIT]
    oldest = next((at for group_id, _, at in examined if group_id is None or _is_unblocked(db, queue, group_id)), None)
    if count < limit and (oldest is not None or examined == by_group):
        return count, oldest
    # The search stopped early, so the oldest job may be at the head of a part that it did not reach.
    heads = [
        db.scalar(
            f"SELECT run_at FROM {CLAIMABLE_JOBS} AND priority = :priority AND {IS_READY} ORDER BY sort_key LIMIT 1",
            queue_id=queue.id,
            priority=priority,
        )
        for priority in claimable_priorities(db, queue)
    ]
    newly_due = db.scalar(
        f"""SELECT run_at FROM (
            SELECT run_at, group_id FROM {NEWLY_DUE_JOBS} AND {IS_READY} ORDER BY valid_until LIMIT 1)
        WHERE group_id IS NULL""",
        queue_id=queue.id,
    )
    return count, _earliest(oldest, newly_due, *heads)


def _is_unblocked(db: Database, queue: StoredQueue, group_id: int) -> bool:
    """Return whether a group could start a job now."""
    name = db.scalar("SELECT name FROM rota_groups WHERE id = :id", id=group_id)
    if _room_in_group(db, queue, group_id, name) <= 0:
        return False
    head = _next_in_group(db, queue, group_id) if queue.options.ordered else None
    return head is None or head.token is not None or head.run_at <= db.now


def count_unblocked(db: Database, queue: StoredQueue) -> int:
    """Count the ready jobs that their groups would let start, once a claim has run the due timers."""
    may_start = f"({IS_READY} OR group_id IS NOT NULL)"  # An expired group head may have ready jobs behind it.
    sources = (
        f"SELECT * FROM (SELECT group_id FROM {jobs} AND {may_start} LIMIT {rules.COUNT_LIMIT})"
        for jobs in (CLAIMABLE_JOBS, DUE_TIMERS_EXCEPT_LEASES)
    )
    rows = db.all(
        f"""SELECT group_id, {GROUP_NAME}, count(*) FROM ({" UNION ALL ".join(sources)})
        GROUP BY group_id ORDER BY group_id LIMIT {rules.GROUP_COUNT_LIMIT}""",
        queue_id=queue.id,
    )
    total = 0
    for group_id, name, count in rows:
        total += count if group_id is None else _count_unblocked_in_group(db, queue, group_id, name)
        if total >= rules.COUNT_LIMIT:
            break
    return total


def _count_unblocked_in_group(db: Database, queue: StoredQueue, group_id: int, name: str) -> int:
    room = _room_in_group(db, queue, group_id, name)
    due = f"{GROUP_IN_STAGE} 'delayed' AND group_rank = 0 AND group_time <= :now"
    return min(room, sum(db.count(jobs, room, group_id=group_id) for jobs in (f"{GROUP_IN_STAGE} 'ready'", due)))


def _room_in_group(db: Database, queue: StoredQueue, group_id: int, name: str) -> int:
    """Return how many jobs a group's pause and limits allow to start now."""
    if get_pause(db, queue, name) or limits.group_start(db, queue, name):
        return 0
    options = overrides.group_options(db, queue, name)
    room = rules.COUNT_LIMIT if options.rate_per_group is None else rates.load(options.rate_per_group).burst
    if limit := options.max_running_per_group:
        room = min(
            room, limit - db.count(f"{GROUP_IN_STAGE} 'active' AND valid_until >= :now", limit, group_id=group_id)
        )
    return room


def list_groups(
    db: Database, queue: StoredQueue, limit: int, after: str | None, paused: bool = False
) -> list[GroupRow]:
    """Return a page of the groups that have jobs or are paused, by name."""
    query = f"SELECT group_name FROM {PAUSED_GROUPS}"
    if not paused:
        query += " UNION SELECT name FROM rota_groups WHERE queue_id = :queue_id AND name > :after"
    names = db.column(f"{query} ORDER BY 1 LIMIT :limit", queue_id=queue.id, after=after or "", limit=limit)
    return [_describe_group(db, queue, name) for name in names]


def paused_among(db: Database, queue: StoredQueue, groups: Sequence[str]) -> set[str]:
    """Return those of the groups that are paused."""
    return {group for group in groups if get_pause(db, queue, group)}


def largest_groups(db: Database, queue: StoredQueue, limit: int) -> list[GroupRow]:
    """Return the groups with the most jobs that are due. This reads every grouped job, but blocks no writer."""
    rows = db.all(
        f"""SELECT name, (SELECT count(*) FROM rota_jobs WHERE group_id = g.id AND {IS_READY}) AS due
        FROM rota_groups AS g WHERE queue_id = :queue_id ORDER BY due DESC, name LIMIT :limit""",
        queue_id=queue.id,
        limit=limit,
    )
    return [_describe_group(db, queue, name)._replace(due=due) for name, due in rows if due]


def _describe_group(db: Database, queue: StoredQueue, name: str) -> GroupRow:
    options = overrides.group_options(db, queue, name)
    jobs, priority, oldest_at, running, last_claimed_at = db.first(
        f"""SELECT count(*), max(priority), min(enqueued_at),
            (SELECT count(*) FROM {_first_in_group("active")} WHERE {HAS_VALID_LEASE}),
            (SELECT claimed_at FROM rota_group_claims WHERE group_id = :group_id ORDER BY token DESC LIMIT 1)
        FROM (SELECT priority, enqueued_at FROM rota_jobs WHERE group_id = :group_id LIMIT :limit)""",
        group_id=groups.find_id(db, queue, name),
        limit=rules.GROUP_COUNT_LIMIT,
    )
    return GroupRow(
        name=name,
        jobs=jobs,
        running=running,
        priority=priority or 0,
        oldest_at=oldest_at,
        last_claimed_at=last_claimed_at,
        pause=get_pause(db, queue, name),
        limited_by=explain.explain_group_limits(options, running, limits.group_start(db, queue, name)),
    )


def explain_input(db: Database, queue: StoredQueue, job_id: int | None, group: str | None) -> ExplainInput:
    """Return the state that decides whether a job, or a group's next job, can be claimed."""
    job = None if job_id is None else get_job(db, queue, job_id)
    if job is not None:
        group = job.group
    group_id = None if group is None else groups.find_id(db, queue, group)
    next_job = None if group_id is None else _next_in_group(db, queue, group_id)
    if job_id is None:
        job = next_job
    options = overrides.group_options(db, queue, group)
    running = db.all(
        f"""SELECT {LIVE_ROW} FROM rota_jobs
        WHERE id IN (SELECT id FROM {_first_in_group("active")} WHERE {HAS_VALID_LEASE}) LIMIT :limit""",
        group_id=group_id,
        limit=options.max_running_per_group or 1,
    )
    return ExplainInput(
        now=db.now,
        options=options,
        queue_pause=get_pause(db, queue),
        group_pause=None if group is None else get_pause(db, queue, group),
        job=job,
        ahead=None if next_job == job else next_job,
        running=tuple(JobRow(*row) for row in running),
        limits=limits.usage(db, queue),
        group_starts_at=limits.group_start(db, queue, group),
        store_pause=store_pause(db),
    )


def _next_in_group(db: Database, queue: StoredQueue, group_id: int) -> JobRow | None:
    """Return a parked message, the job that would be head once timers have run, or else the next delayed job."""
    order = f"NOT {HOLDS_GROUP}, id" if queue.options.ordered else "priority DESC, run_at, id"
    job_id = db.scalar(
        f"""SELECT coalesce(
            (SELECT id FROM {_first_in_group("active")} WHERE token IS NULL AND valid_until >= :now),
            (SELECT id FROM (
                SELECT * FROM (SELECT * FROM {_first_in_group("ready")} WHERE {NOT_EXPIRED} LIMIT 1)
                UNION ALL SELECT * FROM {_first_in_group("active")} WHERE valid_until < :now AND {NOT_EXPIRED}
                UNION ALL SELECT * FROM {_first_in_group("delayed")} WHERE run_at <= :now AND {NOT_EXPIRED})
                ORDER BY {order} LIMIT 1),
            (SELECT id FROM {_first_in_group("delayed")} LIMIT 1))""",
        group_id=group_id,
    )
    return None if job_id is None else get_job(db, queue, job_id)


def _first_in_group(stage: Stage) -> str:
    """Return a subquery for a group's first jobs in a stage, so that filtering them cannot scan the whole group."""
    return f"""(
        SELECT id, stage, priority, run_at, expires_at, token, valid_until FROM rota_jobs
        WHERE group_id = :group_id AND stage = '{stage}'
        ORDER BY {groups.GROUP_ORDER} LIMIT {rules.GROUP_COUNT_LIMIT})"""


def _earliest(*times: int | None) -> int | None:
    return min((time for time in times if time is not None), default=None)

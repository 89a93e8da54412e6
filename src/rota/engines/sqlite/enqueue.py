"""New jobs (Q1, Q2)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

from rota.core import rules
from rota.core.models import NewJob
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import keys
from rota.engines.sqlite.arriving import Groups
from rota.engines.sqlite.lines import SET_COUNTER, Handle, Line
from rota.engines.sqlite.options import open_line_and_counter
from rota.engines.sqlite.places import DELAYED, EXPIRED, READY, SPARE, Place, order_in_group, spare_bytes


def enqueue(now: int, handle: Handle, job: NewJob) -> Steps[int]:
    """Store a job and return its id, or minus the id of the job that has its key."""
    line, last_number = yield from open_line_and_counter(now, handle)
    if job.key is not None:
        taken = yield from keys.use_taken(now, handle, line, job)
        if taken is not None:
            return -taken
    number = last_number + 1
    yield SET_COUNTER, (number,)
    if _is_plain(job):
        yield from _store_plain(now, handle, line, number, [job])
    else:
        yield from _store_any(now, handle, line, number, job)
    return number


def enqueue_many(now: int, handle: Handle, jobs: Sequence[NewJob]) -> Steps[list[int]]:
    """Store all jobs or none."""
    if not jobs:
        return []
    common = _get_common(jobs[0])
    if not (_is_plain(jobs[0]) and all(_get_common(job) == common for job in jobs)):
        ids = []
        for job in jobs:
            ids.append((yield from enqueue(now, handle, job)))
        return ids
    line, last_number = yield from open_line_and_counter(now, handle)
    yield SET_COUNTER, (last_number + len(jobs),)
    yield from _store_plain(now, handle, line, last_number + 1, jobs)
    return [*range(last_number + 1, last_number + 1 + len(jobs))]


def _check_group(handle: Handle, line: Line, group: str | None) -> None:
    if group is None and line.transport:
        raise rules.missing_group(handle.name)


# -- Jobs that are ready now -------------------------------------------------------------------------------------------

# Jobs that are enqueued together often differ only in these fields.
_OWN_FIELDS = ("payload", "group")
_get_common = attrgetter(*[field for field in NewJob._fields if field not in _OWN_FIELDS])
_ROWS = 20


def _is_plain(job: NewJob) -> bool:
    """Return whether a job is ready now, does not expire and has no key."""
    return job.delay is None and job.run_at is None and job.expires is None and job.key is None


@lru_cache
def _insert_plain(rows: int, grouped: bool) -> Statement:
    """Return a statement that inserts jobs with consecutive ids.

    What they share is bound once, because binding takes more time than all the rest. Binding ``None`` takes longest, so
    0 stands for a job that does not stand in the line.
    """
    shared = """queue, priority, run_at, enqueued_at, place, group_rank, group_time, visibility, max_attempts, backoff,
        keep_done, keep_dead, name, headers, stage"""
    values = f"?2, ?3, ?4, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, {READY}"
    columns = f"{shared}, id, payload, group_number, turn, spare"
    if rows == 1:
        own = f"?17, nullif(?18, 0), zeroblob(iif(?18, ?15, {SPARE}))" if grouped else "NULL, ?1, zeroblob(?15)"
        return Statement(f"INSERT INTO rota_jobs ({columns}) VALUES ({values}, ?1, ?16, {own})", False)
    own, size = "NULL, ?1 + column1, zeroblob(?15)", 1
    if grouped:
        own, size = f"column3, nullif(column4, 0), zeroblob(iif(column4, ?15, {SPARE}))", 3
    marks = [", ".join([f"?{16 + size * row + column}" for column in range(size)]) for row in range(rows)]
    return Statement(
        f"""INSERT INTO rota_jobs ({columns}) SELECT shared.*, ?1 + column1, column2, {own}
        FROM (SELECT {values}) AS shared
        CROSS JOIN (VALUES {", ".join([f"({row}, {mark})" for row, mark in enumerate(marks)])})""",
        False,
    )


def _store_plain(now: int, handle: Handle, line: Line, first: int, jobs: Sequence[NewJob]) -> Steps[None]:
    """Store jobs that are ready now and differ only in payload and group."""
    priority, stamp, name, headers = jobs[0].priority, jobs[0].stamp, jobs[0].name, jobs[0].headers
    order = order_in_group(line, priority, now)
    names = {job.group: priority for job in jobs if job.group is not None}
    spare = spare_bytes(first) if names else SPARE
    shared = line.queue, priority, now, 0 if line.transport else now, *order, *stamp, name, headers, spare
    if not names:
        _check_group(handle, line, None)
        for start in range(0, len(jobs), _ROWS):
            payloads = [job.payload for job in jobs[start : start + _ROWS]]
            yield _insert_plain(len(payloads), False), (first + start, *shared, *payloads)
        return
    groups = Groups(line)
    yield from groups.find(now, names)
    if any(job.group is None for job in jobs) or (
        line.transport and any(group.priority != priority for group in groups.known.values())
    ):
        for number, job in enumerate(jobs, first):
            yield from _store_any(now, handle, line, number, job)
        return
    own: list[Any] = []
    for number, job in enumerate(jobs, first):
        group, stands = groups.join(job.group or "", number, priority, order, True)
        own += job.payload, group.number, number if stands else 0
    for start in range(0, len(jobs), _ROWS):
        rows = min(_ROWS, len(jobs) - start)
        yield _insert_plain(rows, True), (first + start, *shared, *own[start * 3 : (start + rows) * 3])
    yield from groups.settle(now)


# -- All other jobs ----------------------------------------------------------------------------------------------------


class StoredJob(NamedTuple):
    """What is stored of a new job, apart from its place. The fields are columns."""

    id: int
    queue: int
    priority: int
    run_at: int
    enqueued_at: int
    expires_at: int | None
    visibility: int
    max_attempts: int | None
    backoff: int
    keep_done: int
    keep_dead: int | None
    name: str | None
    key: str | None
    key_until: int | None
    headers: str | None
    payload: str


_COLUMNS = (*StoredJob._fields, *Place._fields, "group_number")
INSERT = Statement(f"INSERT INTO rota_jobs ({', '.join(_COLUMNS)}) VALUES ({', '.join('?' * len(_COLUMNS))})", False)


def _store_any(now: int, handle: Handle, line: Line, number: int, new: NewJob) -> Steps[None]:
    _check_group(handle, line, new.group)
    key_until = None if new.unique_for is None else now + new.unique_for
    if new.key is not None:
        yield keys.TAKE, (line.queue, new.key, number, key_until)
    job = StoredJob(
        number,
        line.queue,
        new.priority,
        rules.ready_time(now, new.delay, new.run_at),
        now,
        None if new.expires is None else now + new.expires,
        *new.stamp,
        new.name,
        new.key,
        key_until,
        new.headers,
        new.payload,
    )
    yield from store(now, line, job, new.group)


def store(now: int, line: Line, job: StoredJob, group_name: str | None, *, late: bool = False) -> Steps[None]:
    """Store a job and let it take its place. ``late``: its id may be lower than others of its group."""
    in_ordered = line.ordered and group_name is not None
    is_ready = False
    if rules.is_expired(job.expires_at, now):
        place = Place(EXPIRED, group_rank=0, group_time=0)
    elif job.run_at > now and not in_ordered:
        place = Place(DELAYED, valid_until=job.run_at - 1, group_rank=0, group_time=job.run_at)
    else:
        is_ready = job.run_at <= now
        rank, time = order_in_group(line, job.priority, job.run_at)
        place = Place(READY, group_rank=rank, group_time=time)
    valid_until = None if job.expires_at is None else job.expires_at - 1
    if group_name is None:
        if is_ready:
            place = place._replace(place=job.run_at, turn=job.id, valid_until=valid_until)
        yield INSERT, (*job, *place, None)
        return
    groups = Groups(line)
    yield from groups.find(now, {group_name: job.priority}, late=late)
    order = place.group_rank or 0, place.group_time or 0
    group, stands = groups.join(group_name, job.id, job.priority, order, is_ready)
    if stands:
        since = 0 if line.transport else max(job.run_at, job.enqueued_at)
        place = place._replace(place=since, turn=job.id, valid_until=valid_until)
    if line.transport:
        # T2: a group has the priority of its first message.
        job = job._replace(priority=group.priority)
    yield INSERT, (*job, *place, group.number)
    yield from groups.settle(now)

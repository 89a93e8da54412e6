"""The contents of a store, for another one (section M)."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from rota.core import rules
from rota.core.models import AuditRow, JobRow
from rota.engines.base.calls import only_reads
from rota.engines.base.pagination import Page, read_page
from rota.engines.base.statements import Statement, Steps
from rota.engines.protocol.moving import MOVED, DumpedBatch, DumpedJob, DumpedKey, DumpedPause, DumpedStart, HeldJob
from rota.engines.sqlite import batches, keys
from rota.engines.sqlite.admin import pause
from rota.engines.sqlite.enqueue import StoredJob, store
from rota.engines.sqlite.finding import ENDED_FIELDS, LIVE_FIELDS
from rota.engines.sqlite.lines import SET_COUNTER, Handle, Line, is_paused, last_number
from rota.engines.sqlite.migrations import migrations
from rota.engines.sqlite.options import open_line
from rota.engines.sqlite.places import first_ready, refresh
from rota.engines.sqlite.settle import PARK

if TYPE_CHECKING:
    from rota.engines.sqlite.queue import Runner

_QUEUE = "(SELECT name FROM rota_queues WHERE id = queue)"

# -- Reading -----------------------------------------------------------------------------------------------------------


_IS_NEXT = f"group_number IS NOT NULL AND (running OR id = {first_ready('j.group_number')})"
# The last claims of the group, for its next job. Some may be older ones with the same priority.
_PRIORITY = "iif((SELECT json_extract(options, '$.transport') FROM rota_queues WHERE id = j.queue), 0, priority)"
_TURNS = f"""CASE WHEN {_IS_NEXT} THEN (SELECT json_group_array(json_array(number, at, {_PRIORITY})) FROM (
        SELECT last_number AS number, last_at AS at, priority FROM rota_groups WHERE id = j.group_number
        UNION ALL SELECT number, at, priority FROM rota_turns WHERE group_number = j.group_number)
    WHERE number IS NOT NULL) END"""
_ACTION = ", ".join(AuditRow._fields)
_PAGES = {
    "job": Page(
        (0,),
        ("above", "last"),
        Statement(
            f"""SELECT id, {_QUEUE}, key_until, iif(running AND token IS NULL, valid_until, NULL),
                {_TURNS}, {LIVE_FIELDS}
            FROM rota_jobs AS j WHERE id > max(?1, ?2) AND id <= ?3
            UNION ALL
            SELECT id, {_QUEUE}, key_until, NULL, NULL, {ENDED_FIELDS}
            FROM rota_ended_jobs WHERE id > max(?1, ?2) AND id <= ?3
            ORDER BY 1 LIMIT ?4"""
        ),
    ),
    "key": Page(
        (0, ""),
        ("above", "last", "now"),
        Statement(
            f"""SELECT k.queue, k.key, (SELECT name FROM rota_queues WHERE id = k.queue), k.key, job, until
            FROM rota_keys AS k LEFT JOIN rota_jobs AS j ON {keys.HAS_KEY}
            WHERE (k.queue, k.key) > (?1, ?2) AND job > ?3 AND job <= ?4 AND (j.id IS NOT NULL OR until > ?5)
            ORDER BY k.queue, k.key LIMIT ?6"""
        ),
    ),
    "start": Page(
        (0, ""),
        ("now",),
        Statement(
            f"""SELECT queue, name, {_QUEUE}, name, full_at FROM rota_group_starts
            WHERE (queue, name) > (?1, ?2) AND full_at > ?3 - {rules.MAX_LATENESS} ORDER BY queue, name LIMIT ?4"""
        ),
    ),
    "batch": Page(
        (0,),
        ("above", "last"),
        Statement(
            f"""SELECT id, {", ".join({"queue": _QUEUE}.get(field, field) for field in DumpedBatch._fields)}
            FROM rota_batches WHERE id > max(?1, ?2) AND id <= ?3 ORDER BY id LIMIT ?4"""
        ),
    ),
    "suspension": Page(
        (0, ""),
        ("now",),
        Statement(
            f"""SELECT queue, name, {_QUEUE}, name, paused_at, paused_until, suspension_reason FROM (
                SELECT queue, name, paused_at, paused_until, suspension_reason FROM rota_groups
                UNION ALL SELECT id, '', paused_at, paused_until, suspension_reason FROM rota_queues)
            WHERE (queue, name) > (?1, ?2) AND {is_paused("?3")} ORDER BY queue, name LIMIT ?4"""
        ),
    ),
    "action": Page((0,), (), Statement(f"SELECT id, {_ACTION} FROM rota_actions WHERE id > ?1 ORDER BY id LIMIT ?2")),
}
# The limits with their queues. There are few.
LIMITS = Statement(
    f"""SELECT coalesce(q.name, ''), iif(q.name IS NULL, substr(key, 8), ''), full_at FROM rota_limits
        LEFT JOIN rota_queues AS q ON key = 'own:' || q.id WHERE full_at > ? - {rules.MAX_LATENESS} ORDER BY key"""
)


def _read(
    now: int, kind: str, after: Sequence[Any] | None, above: int, last: int, limit: int
) -> Steps[tuple[list[Any], Sequence[Any] | None]]:
    rows, place = yield from read_page(_PAGES[kind], after, {"above": above, "last": last, "now": now}, limit)
    records: list[Any] = [_moved_job(*row) if kind == "job" else MOVED[kind]._make(row) for row in rows]
    if kind == "start" and after is None:
        records += [DumpedStart._make(row) for row in (yield LIMITS, (now,))]
    return records, place


def _moved_job(
    queue: str, key_until: int | None, parked_until: int | None, turns: str | None, *fields: Any
) -> DumpedJob:
    newest = {priority: (number, at, priority) for number, at, priority in sorted(json.loads(turns or "[]"))}
    return DumpedJob(queue, JobRow._make(fields), key_until, parked_until, sorted(newest.values(), reverse=True))


HELD = Statement(
    f"""SELECT {_QUEUE}, id, worker_id, valid_until FROM rota_jobs
    WHERE valid_until IS NOT NULL AND running AND token IS NOT NULL AND valid_until >= ?1 LIMIT ?2"""
)


def _held_jobs(now: int, limit: int) -> Steps[list[HeldJob]]:
    return [HeldJob._make(row) for row in (yield HELD, (now, limit))]


# -- Writing -----------------------------------------------------------------------------------------------------------

RESTORE = Statement(
    """UPDATE rota_jobs SET attempts = ?, releases = ?, last_error = ?, failures = ?, progress = ?, batch = ?
    WHERE id = ?""",
    False,
)
# The columns of an ended job that are fields of its row.
_KEPT = [field for field in JobRow._fields if field not in ("group", "worker_id", "claimed_at", "claim_expires_at")]
KEEP = Statement(
    f"""INSERT INTO rota_ended_jobs (queue, group_name, key_until, kept_until, {", ".join(_KEPT)})
    VALUES (?, ?, ?, ?, {", ".join("?" * len(_KEPT))})""",
    False,
)
GROUP_OF = Statement("SELECT group_number FROM rota_jobs WHERE id = ?")
SET_TURN = Statement(
    """UPDATE rota_groups SET last_number = ?1, last_at = ?2, priority = coalesce(?3, priority),
        last_job = coalesce(?4, last_job)
    WHERE id = ?5""",
    False,
)
ADD_TURN = Statement(
    "INSERT OR REPLACE INTO rota_turns (number, at, priority, group_number) VALUES (?, ?, ?, ?)", False
)
LEAVE_LINE = Statement(
    """UPDATE rota_jobs SET place = NULL, turn = NULL, valid_until = NULL
    WHERE group_number = ? AND turn IS NOT NULL""",
    False,
)


def _write_jobs(now: int, jobs: Sequence[DumpedJob]) -> Steps[None]:
    lines: dict[str, Line] = {}
    ended = []
    for job in jobs:
        row = job.row
        line = lines.get(job.queue)
        if line is None:
            line = lines[job.queue] = yield from open_line(now, Handle(job.queue, {}))
        if row.finished_at is None:
            yield from _write_live_job(now, line, job)
            continue
        ended.append((line.queue, row.group, job.key_until, job.kept_until, *[getattr(row, field) for field in _KEPT]))
    if ended:
        yield KEEP, ended


_LIVE = [field for field in StoredJob._fields if field not in ("queue", "key_until")]


def _write_live_job(now: int, line: Line, job: DumpedJob) -> Steps[None]:
    row = job.row
    fields = {field: getattr(row, field) for field in _LIVE}
    yield from store(now, line, StoredJob(queue=line.queue, key_until=job.key_until, **fields), row.group, late=True)
    details = row.attempts, row.releases, row.last_error, row.failures, row.progress, row.batch
    if any(details):
        yield RESTORE, (*details, row.id)
    if job.turns:
        ((group,),) = yield GROUP_OF, (row.id,)
        (number, at, priority), *others = job.turns
        last_job = None if job.parked_until is None else row.id
        yield SET_TURN, (number, at, None if line.transport else priority, last_job, group)
        if others:
            yield ADD_TURN, [(*turn, group) for turn in others]
        if job.parked_until is not None:
            yield PARK, (job.parked_until, row.id)
        yield LEAVE_LINE, (group,)
        yield from refresh(now, line, group)


def _write_keys(now: int, taken: Sequence[DumpedKey]) -> Steps[None]:
    for key in taken:
        line = yield from open_line(now, Handle(key.queue, {}))
        yield keys.TAKE, (line.queue, key.key, key.job, key.until)


SET_FULL_AT = Statement("UPDATE rota_limits SET full_at = ? WHERE key = ?", False)
SET_START = Statement("INSERT OR REPLACE INTO rota_group_starts (queue, name, full_at) VALUES (?, ?, ?)", False)


def _write_starts(now: int, starts: Sequence[DumpedStart]) -> Steps[None]:
    for start in starts:
        if not start.queue:
            yield SET_FULL_AT, (start.full_at, rules.shared_limit(start.name))
            continue
        line = yield from open_line(now, Handle(start.queue, {}))
        if start.name:
            yield SET_START, (line.queue, start.name, start.full_at)
        else:
            yield SET_FULL_AT, (start.full_at, rules.own_limit(str(line.queue)))


ADD_BATCH = Statement(
    f"""INSERT INTO rota_batches ({", ".join(DumpedBatch._fields)})
    VALUES ({", ".join("?" * len(DumpedBatch._fields))})""",
    False,
)
KEEP_DEAD = Statement("UPDATE rota_ended_jobs SET kept_until = NULL WHERE batch = ? AND state = 'dead'", False)


def _write_batches(now: int, moved: Sequence[DumpedBatch]) -> Steps[None]:
    for batch in moved:
        line = yield from open_line(now, Handle(batch.queue, {}))
        yield ADD_BATCH, batch._replace(queue=line.queue)  # type: ignore[arg-type]
        if batch.finished_at is None:
            if batch.waits_for == "done":
                yield KEEP_DEAD, (batch.id,)
            yield from batches.callback_if_ended(now, batch.id)


SET_BEGINNING = Statement("UPDATE rota_groups SET paused_at = ? WHERE queue = ? AND name = ?", False)
SET_BEGINNING_OF_QUEUE = Statement("UPDATE rota_queues SET paused_at = ? WHERE id = ?", False)


def _write_suspensions(now: int, suspensions: Sequence[DumpedPause]) -> Steps[None]:
    for suspension in suspensions:
        handle = Handle(suspension.queue, {})
        yield from pause(now, handle, suspension.group or None, suspension.reason, suspension.until)
        line = yield from open_line(now, handle)
        if suspension.group:
            yield SET_BEGINNING, (suspension.since, line.queue, suspension.group)
        else:
            yield SET_BEGINNING_OF_QUEUE, (suspension.since, line.queue)


ADD_ACTION = Statement(f"INSERT INTO rota_actions ({', '.join(AuditRow._fields[1:])}) VALUES (?, ?, ?, ?, ?, ?)", False)


def _write_actions(now: int, actions: Sequence[Any]) -> Steps[None]:
    yield ADD_ACTION, [action[1:] for action in actions]


_WRITERS: dict[str, Callable[[int, Sequence[Any]], Steps[None]]] = {
    "job": _write_jobs,
    "key": _write_keys,
    "start": _write_starts,
    "batch": _write_batches,
    "suspension": _write_suspensions,
    "action": _write_actions,
}

# -- The engine --------------------------------------------------------------------------------------------------------

READ_NOTE = Statement("SELECT note FROM rota_move")
FORGET_NOTE = Statement("DELETE FROM rota_move", False)
ADD_NOTE = Statement("INSERT INTO rota_move (note) VALUES (?)", False)


def _read_note(now: int) -> Steps[str | None]:
    rows = yield READ_NOTE, ()
    return rows[0][0] if rows else None


def _set_note(now: int, text: str | None) -> Steps[None]:
    yield FORGET_NOTE, ()
    if text is not None:
        yield ADD_NOTE, (text,)


def _write(now: int, kind: str, records: Sequence[Any], before: str | None, note: str) -> Steps[bool]:
    if (yield from _read_note(now)) != before:
        return False
    if records:
        yield from _WRITERS[kind](now, records)
    yield from _set_note(now, note)
    return True


def _last_number(now: int) -> Steps[tuple[int, str]]:
    return (yield from last_number(now)), ""


def _start_above(now: int, number: int) -> Steps[None]:
    last, _ = yield from _last_number(now)
    yield SET_COUNTER, (max(last, number),)


def _clear(now: int) -> Steps[None]:
    tables = re.findall(r"CREATE TABLE (\w+)", str(migrations()))
    for table in tables:
        if table not in ("rota_schema", "rota_counter"):
            yield Statement(f"DELETE FROM {table}", False), ()


class SqliteMoving:
    """``rota.engines.protocol.DumpEngine`` of a database file."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner

    @only_reads
    def note(self) -> str | None:
        return self._runner.read(_read_note)

    def set_note(self, text: str | None) -> None:
        self._runner.write(_set_note, text)

    @only_reads
    def last_number(self) -> tuple[int, str]:
        return self._runner.read(_last_number)

    def has_settled(self, mark: str) -> bool:
        """Return true, because there is one writer, and reads see all that it has committed."""
        return True

    def start_above(self, number: int) -> None:
        self._runner.write(_start_above, number)

    def clear(self) -> None:
        self._runner.write(_clear)

    def check_ids(self, partitions: Mapping[str, int], pages: Iterable[Sequence[DumpedJob]]) -> None:
        """Accept all ids, because each queue is one line."""

    @only_reads
    def held_jobs(self, limit: int) -> list[HeldJob]:
        return self._runner.read(_held_jobs, limit)

    @only_reads
    def read(
        self, kind: str, after: Sequence[Any] | None, above: int, last: int, limit: int
    ) -> tuple[list[Any], Sequence[Any] | None]:
        return self._runner.read(_read, kind, after, above, last, limit)

    def write(self, kind: str, records: Sequence[Any], before: str | None, note: str) -> bool:
        return self._runner.write(_write, kind, records, before, note)

"""The contents of a store, for another one (section M)."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any

from rota.core import rules
from rota.core.models import AuditRow, JobRow
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.pagination import Page, read_page
from rota.engines.base.server import ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import migrations
from rota.engines.protocol.moving import MOVED, DumpedBatch, DumpedJob, DumpedStart, HeldJob

# -- Reading -----------------------------------------------------------------------------------------------------------


_JOB = ", ".join(f'a."{field}"' for field in JobRow._fields)
_ACTION = ", ".join(AuditRow._fields)
_PAGES = {
    "job": Page(
        (-(2**31), 0),
        ("above", "last"),
        Statement(
            f"""SELECT n.queue_hash, n.id, a.queue, key_until, parked_until, last_claims, {_JOB}
            FROM {{schema}}.jobs_to_move(%s, %s, %s, %s, %s) n CROSS JOIN LATERAL (
                SELECT * FROM {{schema}}.all_jobs j WHERE j.queue_hash = n.queue_hash AND j.id = n.id OFFSET 0) a"""
        ),
    ),
    "key": Page(
        ("", ""),
        ("above", "last", "now"),
        Statement(
            """SELECT k.queue, k.key, k.queue, k.key, job_id, CASE WHEN j.id IS NULL THEN until ELSE key_until END
            FROM {schema}.keys k LEFT JOIN {schema}.jobs j
                ON queue_hash = hashtext(k.queue) AND j.id = job_id AND j.key = k.key
            WHERE (k.queue, k.key) > (%s, %s) AND job_id > %s AND job_id <= %s
                AND (j.id IS NOT NULL OR until > {schema}.clock(%s))
            ORDER BY k.queue, k.key LIMIT %s"""
        ),
    ),
    "start": Page(
        ("", ""),
        ("now",),
        Statement(
            f"""SELECT queue, "group", queue, "group", full_at FROM {{schema}}.group_starts
            WHERE (queue, "group") > (%s, %s) AND full_at > {{schema}}.clock(%s) - {rules.MAX_LATENESS}
            ORDER BY queue, "group" LIMIT %s"""
        ),
    ),
    "batch": Page(
        (0,),
        ("above", "last"),
        Statement(
            f"""SELECT id, {", ".join(DumpedBatch._fields)} FROM {{schema}}.batches
            WHERE id > greatest(%s::bigint, %s) AND id <= %s ORDER BY id LIMIT %s"""
        ),
    ),
    "suspension": Page(
        ("", ""),
        ("now",),
        Statement(
            """SELECT queue, "group", queue, "group", since, until, reason FROM {schema}.suspensions
            WHERE (queue, "group") > (%s, %s) AND coalesce(until > {schema}.clock(%s), true)
            ORDER BY queue, "group" LIMIT %s"""
        ),
    ),
    "action": Page(
        (0,), (), Statement(f"SELECT id, {_ACTION} FROM {{schema}}.actions WHERE id > %s ORDER BY id LIMIT %s")
    ),
}
LIMITS = Statement(
    f"SELECT key, full_at FROM {{schema}}.limits WHERE full_at > {{schema}}.clock(%s) - {rules.MAX_LATENESS}"
)
HELD = Statement(
    """SELECT queue, id, worker_id, claim_expires_at FROM {schema}.jobs
    WHERE running AND worker_id IS NOT NULL AND claim_expires_at >= {schema}.clock(%s) LIMIT %s"""
)


def _moved_job(
    queue: str, key_until: int | None, parked_until: int | None, last_claims: list[int] | None, *fields: Any
) -> DumpedJob:
    numbers = iter(last_claims or ())
    turns = [(token, at, -rank) for token, at, rank in zip(numbers, numbers, numbers, strict=True)]
    return DumpedJob(queue, JobRow._make(fields), key_until, parked_until, turns)


def _moved_start(key: str, full_at: int) -> DumpedStart:
    name = rules.limit_name(key)
    return (
        DumpedStart(key.removeprefix(rules.own_limit("")), "", full_at)
        if name is None
        else DumpedStart("", name, full_at)
    )


# -- Writing -----------------------------------------------------------------------------------------------------------

MOVE_IN = Statement("SELECT {schema}.move_in(%s, %s, %s, %s, %s, %s)")


def _live_job(job: DumpedJob) -> dict[str, Any]:
    row = job.row
    turns = list(chain.from_iterable((token, at, -priority) for token, at, priority in job.turns))
    return row._asdict() | {
        "queue": job.queue,
        "key_until": job.key_until,
        "parked_until": job.parked_until,
        "turns": turns or None,
        "cause": row.last_error and rules.find_cause(row.last_error),
    }


def _ended_job(job: DumpedJob) -> dict[str, Any]:
    return job.row._asdict() | {"queue": job.queue, "key_until": job.key_until, "kept_until": job.kept_until}


def _columns(kind: str, record: Any) -> dict[str, Any]:
    """Return the record with the names of its columns."""
    fields: dict[str, Any] = record._asdict()
    if kind == "key":
        return fields | {"job_id": record.job, "until": record.until or 0}
    if kind == "start" and not (record.queue and record.name):
        key = rules.own_limit(record.queue) if record.queue else rules.shared_limit(record.name)
        return {"key": key, "full_at": record.full_at}
    return fields | {"group": record.name} if kind == "start" else fields


def _document(rows: Iterable[dict[str, Any]]) -> str:
    return json.dumps([*rows], ensure_ascii=False)


# -- The engine --------------------------------------------------------------------------------------------------------

READ_NOTE = Statement("SELECT note FROM {schema}.move")
SET_NOTE = Statement("SELECT {schema}.note_move(%s)")
LAST_NUMBER = Statement("SELECT o_number, o_xid FROM {schema}.last_number()")
HAS_SETTLED = Statement("SELECT pg_snapshot_xmin(pg_current_snapshot()) >= %s::text::xid8")
START_ABOVE = Statement(
    "SELECT setval('{schema}.counter', greatest(%s::bigint, (SELECT last_value FROM {schema}.counter)))"
)


class PostgresMoving(ServerPart):
    """``rota.engines.protocol.DumpEngine`` of one schema."""

    @read_operation
    def note(self) -> Steps[str | None]:
        rows = yield READ_NOTE, ()
        return rows[0][0] if rows else None

    @operation
    def set_note(self, text: str | None) -> Steps[None]:
        yield SET_NOTE, (text,)

    @read_operation
    def last_number(self) -> Steps[tuple[int, str]]:
        ((number, mark),) = yield LAST_NUMBER, ()
        return number, mark

    @read_operation
    def has_settled(self, mark: str) -> Steps[bool]:
        ((settled,),) = yield HAS_SETTLED, (mark,)
        return bool(settled)

    @operation
    def start_above(self, number: int) -> Steps[None]:
        yield START_ABOVE, (number,)

    @operation
    def clear(self) -> Steps[None]:
        tables = re.findall(r"CREATE (?:UNLOGGED )?TABLE \{schema\}\.(\w+)", str(migrations.tables()))
        # TRUNCATE would wait for all transactions that have read something.
        deletions = ", ".join(f"{table} AS (DELETE FROM {{schema}}.{table})" for table in tables)
        yield Statement(f"WITH {deletions} SELECT 1"), ()

    def check_ids(self, partitions: Mapping[str, int], pages: Iterable[Sequence[DumpedJob]]) -> None:
        """Accept all ids, because each queue is one line."""

    @read_operation
    def held_jobs(self, limit: int) -> Steps[list[HeldJob]]:
        return [HeldJob._make(row) for row in (yield HELD, (self._now(), limit))]

    @read_operation
    def read(
        self, kind: str, after: Sequence[Any] | None, above: int, last: int, limit: int
    ) -> Steps[tuple[list[Any], Sequence[Any] | None]]:
        values = {"above": above, "last": last, "now": self._now()}
        rows, place = yield from read_page(_PAGES[kind], after, values, limit)
        records: list[Any] = [_moved_job(*row) if kind == "job" else MOVED[kind]._make(row) for row in rows]
        if kind == "start" and after is None:
            records += [_moved_start(*row) for row in (yield LIMITS, (self._now(),))]
        return records, place

    @operation
    def write(self, kind: str, records: Sequence[Any], before: str | None, note: str) -> Steps[bool]:
        if kind == "job":
            live = _document(_live_job(job) for job in records if job.row.finished_at is None)
            ended = _document(_ended_job(job) for job in records if job.row.finished_at is not None)
        else:
            live, ended = _document(_columns(kind, record) for record in records), None
        ((was_written,),) = yield MOVE_IN, (self._now(), kind, live, ended, before, note)
        return bool(was_written)

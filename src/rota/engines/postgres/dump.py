"""The PostgreSQL implementation of `DumpEngine`."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from rota.engines.base.operations import StatementRunner, operation, read_operation
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import migrations, queries
from rota.engines.postgres.parameters import JSON, InjectedClock, column_list, to_json
from rota.model import rules
from rota.model.dump import RECORD_TYPES, DumpedBatch, DumpedJob, DumpedRate, DumpKind, GroupClaim
from rota.model.rows import AuditRow, JobRow
from rota.utils import tracebacks

# Each kind's first cursor and page query. A query takes a cursor and a limit, and each row starts with its cursor.
_PAGES: dict[DumpKind, tuple[tuple[Any, ...], str]] = {
    "job": (
        ("", 0),
        f"""SELECT queue, id, queue, key_until, parked_until, last_claims, {queries.JOB_COLUMNS}
        FROM {{schema}}.dump_jobs(%s, %s, %s), LATERAL (SELECT (job).*) fields""",
    ),
    "checkpoint": (
        (0, "", ""),
        """SELECT job_id, queue, name, queue, job_id, name, at, value FROM {schema}.checkpoints
        WHERE (job_id, queue, name) > (%s, %s, %s) ORDER BY 1, 2, 3 LIMIT %s""",
    ),
    "key": (
        ("", ""),
        """SELECT k.queue, k.unique_key, k.queue, k.unique_key, job_id,
            CASE WHEN j.id IS NULL THEN until ELSE key_until END, k.name, k."group"
        FROM {schema}.unique_keys k LEFT JOIN LATERAL (SELECT id, key_until FROM {schema}.jobs
            WHERE queue = k.queue AND id = job_id AND unique_key = k.unique_key OFFSET 0) j ON true
        WHERE (k.queue, k.unique_key) > (%s, %s) AND (j.id IS NOT NULL OR until > (SELECT now FROM clock))
        ORDER BY 1, 2 LIMIT %s""",
    ),
    "rate": (("",), "SELECT * FROM {schema}.dump_group_rates((SELECT now FROM clock), %s, %s)"),
    "batch": (
        (0,),
        f"SELECT id, {column_list(DumpedBatch._fields)} FROM {{schema}}.batches WHERE id > %s ORDER BY 1 LIMIT %s",
    ),
    "audit": (
        (0,),
        f"SELECT id, {column_list(AuditRow._fields)} FROM {{schema}}.audit_log WHERE id > %s ORDER BY 1 LIMIT %s",
    ),
    "pause": (
        ("", ""),
        """SELECT queue, "group", queue, "group", since, until, reason FROM {schema}.pauses
        WHERE (queue, "group") > (%s, %s) AND (until IS NULL OR until > (SELECT now FROM clock))
        ORDER BY 1, 2 LIMIT %s""",
    ),
}
_JOB_SIZE = " + ".join(f"coalesce(octet_length({field}), 0)" for field in rules.SIZED_FIELDS)
# For the kinds that can be large, the size of each record on a page, which takes no reading of its values.
_SIZES: dict[DumpKind, str] = {
    "job": f"SELECT {_JOB_SIZE} FROM {{schema}}.all_jobs WHERE (queue, id) > (%s, %s) ORDER BY queue, id LIMIT %s",
    "checkpoint": """SELECT octet_length(value) FROM {schema}.checkpoints
        WHERE (job_id, queue, name) > (%s, %s, %s) ORDER BY job_id, queue, name LIMIT %s""",
    "batch": "SELECT coalesce(octet_length(callback), 0) FROM {schema}.batches WHERE id > %s ORDER BY id LIMIT %s",
}
_LOADS: dict[DumpKind, str] = {
    "job": f"SELECT {{schema}}.load_jobs(now, {JSON}) FROM clock",
    "checkpoint": f"SELECT {{schema}}.load_checkpoints({JSON})",
    "key": f"""INSERT INTO {{schema}}.unique_keys
        SELECT queue, unique_key, job, coalesce(until, 0), 0 AS sweep_at, name, "group"
        FROM json_to_recordset({JSON})
            AS k (queue text, unique_key text, job bigint, until bigint, name text, "group" text)
        ON CONFLICT DO NOTHING""",
    "rate": f"SELECT {{schema}}.load_rates(now, {JSON}) FROM clock",
    "batch": f"SELECT {{schema}}.load_batches(now, {JSON}) FROM clock",
    "audit": f"""INSERT INTO {{schema}}.audit_log (at, who, command, queue, outcome, ids)
        SELECT at, who, command, queue, outcome, ids
        FROM json_populate_recordset(NULL::{{schema}}.audit_log, {JSON})""",
    "pause": f"""INSERT INTO {{schema}}.pauses
        SELECT * FROM json_populate_recordset(NULL::{{schema}}.pauses, {JSON}) ON CONFLICT DO NOTHING""",
}
_WITH_CLOCK = "WITH clock AS (SELECT {schema}.clock(%s) AS now) "

LIMIT_RATES = Statement(
    f"""SELECT key, rate_full_at FROM {{schema}}.limits
    WHERE rate_full_at > greatest({{schema}}.clock(%s) - {rules.MAX_LATENESS}, 0) ORDER BY key"""
)
LAST_ID = Statement("SELECT last_value - (NOT is_called)::integer FROM {schema}.id_sequence")
SET_LAST_ID = Statement(
    "SELECT setval('{schema}.id_sequence', greatest(%s::bigint, last_value)) FROM {schema}.id_sequence"
)
IS_INCOMPLETE = Statement("SELECT is_incomplete FROM {schema}.meta")
SET_INCOMPLETE = Statement("UPDATE {schema}.meta SET is_incomplete = %s", returns_rows=False)
FINISH_LOAD = Statement("SELECT {schema}.finish_load(%s, %s)")


class PostgresDump:
    """Offline dump and load of a store."""

    def __init__(self, executor: StatementRunner, now: InjectedClock) -> None:
        self.executor = executor
        self._now = now

    @read_operation
    def dump(self, kind: DumpKind, after: Any, limit: int) -> Steps[tuple[list[Any], Any]]:
        start, query = _PAGES[kind]
        if kind in _SIZES:
            sizes = yield Statement(_SIZES[kind], slow=True), (*(after or start), limit)
            fitting, is_full = rules.take_page(sizes, sum)
            limit = len(fitting) if is_full else limit
        rows = yield Statement(_WITH_CLOCK + query, slow=True), (self._now(), *(after or start), limit)
        decode = _decode_job if kind == "job" else RECORD_TYPES[kind]
        records: list[Any] = [decode(*row[len(start) :]) for row in rows]
        if kind == "rate" and after is None:
            limit_rows = yield LIMIT_RATES, (self._now(),)
            records += [_decode_limit_rate(*row) for row in limit_rows]
        return records, rows[-1][: len(start)] if len(rows) == limit else None

    @operation
    def load(self, kind: DumpKind, records: Sequence[Any]) -> Steps[None]:
        statement = Statement(_WITH_CLOCK + _LOADS[kind], returns_rows=False, slow=True)
        yield statement, (self._now(), to_json([_encode(record) for record in records]))

    @read_operation
    def last_id(self) -> Steps[int]:
        ((last_id,),) = yield LAST_ID, ()
        return int(last_id)

    @operation
    def set_last_id(self, last_id: int) -> Steps[None]:
        yield SET_LAST_ID, (last_id,)

    @read_operation
    def is_incomplete(self) -> Steps[bool]:
        ((incomplete,),) = yield IS_INCOMPLETE, ()
        return bool(incomplete)

    @operation
    def set_incomplete(self, incomplete: bool) -> Steps[None]:
        if not incomplete:
            for queue in (yield from queries.queue_names(self._now())):
                has_more = True
                while has_more:
                    ((has_more,),) = yield FINISH_LOAD, (self._now(), queue)
        yield SET_INCOMPLETE, (incomplete,)

    @operation
    def clear(self) -> Steps[None]:
        # TRUNCATE would wait for every transaction that has read one of the tables.
        deletes = ", ".join(f"clear_{table} AS (DELETE FROM {{schema}}.{table})" for table in migrations.data_tables())
        yield Statement(f"WITH {deletes} SELECT 1", slow=True), ()


def _decode_job(
    queue: str, key_until: int | None, parked_until: int | None, last_claims: str | None, *fields: Any
) -> DumpedJob:
    claims = [GroupClaim(token, at, int(priority)) for priority, (at, token) in json.loads(last_claims or "{}").items()]
    return DumpedJob(queue, JobRow._make(fields), key_until, parked_until, sorted(claims, reverse=True))


def _decode_limit_rate(key: str, full_at: int) -> DumpedRate:
    if (name := rules.limit_name(key)) is not None:
        return DumpedRate("", name, full_at)
    return DumpedRate(key.removeprefix(rules.own_limit("")), "", full_at)


def _encode(record: Any) -> dict[str, Any]:
    if isinstance(record, DumpedJob):
        row = record.row
        return row._asdict() | {
            "queue": record.queue,
            "key_until": record.key_until,
            "kept_until": record.kept_until,
            "parked_until": record.parked_until,
            "last_claims": {priority: (at, token) for token, at, priority in record.group_claims} or None,
            "cause": tracebacks.error_cause(row.last_error) if row.last_error and row.state == "pending" else row.cause,
        }
    if isinstance(record, DumpedRate) and not (record.queue and record.name):
        key = rules.own_limit(record.queue) if record.queue else rules.shared_limit(record.name)
        return {"limit_key": key, "full_at": record.full_at}
    return dict(record._asdict())

"""Workflow checkpoints and signals."""

from __future__ import annotations

from collections.abc import Sequence

from rota.core.models import CheckpointRow, Claim, OutputRow
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.parameters import BIGINTS, JSON, to_bigints, to_json

SAVE = Statement("SELECT {schema}.save_checkpoint(%s, %s, %s, %s, %s, %s, %s)")
SIGNAL = Statement("SELECT {schema}.signal(%s, %s, %s, %s, %s)")
LOAD = Statement(f"SELECT job_id, name, at, value FROM {{schema}}.list_checkpoints(%s, {BIGINTS}, %s)")
SAVE_OUTPUT = Statement(f"SELECT {{schema}}.save_output(%s, %s, {JSON}, %s)")
READ_OUTPUT = Statement(f"SELECT {{schema}}.read_output(%s, %s, {JSON})")
DELETE_ORPHANS = Statement(f"SELECT {{schema}}.delete_orphans(%s, {BIGINTS})")


def save(now: int | None, queue: str, claim: Claim, name: str, value: str) -> Steps[bool]:
    """Store a checkpoint if the lease is valid."""
    ((is_stored,),) = yield SAVE, (now, queue, claim.id, claim.token, claim.visibility, name, value)
    return bool(is_stored)


def signal(now: int | None, queue: str, job_id: int, name: str, value: str) -> Steps[bool]:
    """Store a checkpoint unless it exists or its job is done or gone, and wake the job if it waits for it."""
    ((is_stored,),) = yield SIGNAL, (now, queue, job_id, name, value)
    return bool(is_stored)


def load(queue: str, job_ids: Sequence[int], prefix: str) -> Steps[list[CheckpointRow]]:
    """Return the checkpoints of these jobs whose names start with a prefix."""
    rows = yield LOAD, (queue, to_bigints(job_ids), prefix)
    return [CheckpointRow._make(row) for row in rows]


def save_output(now: int | None, queue: str, rows: Sequence[OutputRow], skip_locked: bool) -> Steps[list[int]]:
    """Store the rows whose lease is valid, and return the IDs of the jobs that were skipped."""
    records = [
        {"id": claim.id, "token": claim.token, "visibility": claim.visibility, "name": name, "value": value}
        for claim, name, value in rows
    ]
    ((skipped,),) = yield SAVE_OUTPUT, (now, queue, to_json(records), skip_locked)
    return list(skipped)


def read_output(queue: str, job_id: int, names: Sequence[str]) -> Steps[list[str | None]]:
    """Return a job's checkpoints by name."""
    return [value for (value,) in (yield READ_OUTPUT, (queue, job_id, to_json(list(names))))]


def delete_orphans(queue: str, job_ids: Sequence[int]) -> Steps[list[int]]:
    """Delete the checkpoints of these orphans, and return the next ones."""
    ((orphans,),) = yield DELETE_ORPHANS._replace(slow=bool(job_ids)), (queue, to_bigints(job_ids))
    return list(orphans)

"""Keys: an enqueue with a taken key returns the job that has it (Q15)."""

from __future__ import annotations

from rota.core import rules
from rota.core.models import NewJob
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.lines import Handle, Line
from rota.engines.sqlite.places import COLUMNS, Job, put_back
from rota.errors import DuplicateJob

TAKE = Statement("INSERT OR REPLACE INTO rota_keys (queue, key, job, until) VALUES (?, ?, ?, ?)", False)
HAS_KEY = "j.id = k.job AND j.key = k.key AND (j.key_until IS NOT NULL OR j.claimed_at IS NULL)"
# Whether the job of the key still has it, and whether it waits. One that no claim can get any more counts as ended.
FIND = Statement(
    f"""SELECT k.job, k.until, j.id IS NOT NULL AND (j.expires_at IS NULL OR j.expires_at > ?3)
        AND NOT coalesce(j.token IS NOT NULL AND j.attempts >= j.max_attempts AND j.valid_until < ?3, 0),
        j.token IS NULL
    FROM rota_keys AS k LEFT JOIN rota_jobs AS j ON {HAS_KEY} WHERE k.queue = ?1 AND k.key = ?2"""
)
REPLACE = Statement(f"UPDATE rota_jobs SET payload = ?, run_at = ? WHERE id = ? AND name IS ? RETURNING {COLUMNS}")


def find_taken(now: int, line: Line, key: str) -> Steps[tuple[int, bool] | None]:
    """Return the job that has a key, and whether it waits, or ``None`` if the key is free."""
    for job, until, has_key, waits in (yield FIND, (line.queue, key, now)):
        if has_key or (until is not None and now < until):
            return job, bool(has_key and waits)
    return None


def use_taken(now: int, handle: Handle, line: Line, job: NewJob) -> Steps[int | None]:
    """Return the job that has the key of a new one, or ``None`` if the key is free."""
    assert job.key is not None
    taken = yield from find_taken(now, line, job.key)
    if taken is None:
        return None
    existing, waits = taken
    if job.on_conflict == "raise" or (job.on_conflict == "replace" and not waits):
        raise DuplicateJob(handle.name, job.key, existing)
    if job.on_conflict == "replace":
        ready = rules.ready_time(now, job.delay, job.run_at)
        rows = yield REPLACE, (job.payload, ready, existing, job.name)
        if not rows:
            raise DuplicateJob(handle.name, job.key, existing)
        found = Job._make(rows[0])
        if not found.running:
            yield from put_back(now, line, found)
    return existing


# A key without a job that has it is forgotten when its time is over.
SOME = Statement(
    f"""SELECT key, (until IS NULL OR until <= ?3) AND NOT EXISTS (SELECT 1 FROM rota_jobs AS j WHERE {HAS_KEY})
    FROM rota_keys AS k WHERE queue = ?1 AND key > ?2 ORDER BY key LIMIT {rules.CLEANUP_LIMIT}"""
)
FORGET = Statement("DELETE FROM rota_keys WHERE queue = ? AND key = ?", False)


def forget_free(now: int, line: Line, after: str) -> Steps[tuple[int, str]]:
    """Forget free keys among the first ones after a key.

    Returns how many there were, and the last key that was looked at. The next call goes on from there.
    """
    rows = yield SOME, (line.queue, after, now)
    free = [(line.queue, key) for key, is_free in rows if is_free]
    if free:
        yield FORGET, free
    return len(free), rows[-1][0] if len(rows) == rules.CLEANUP_LIMIT else ""

"""The end of claims: ack, retry, release, fail, and their renewal (Q6, Q7, Q9, T3, T4)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.core import rules
from rota.core.models import Claim, Settlement
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.admin import prolong_suspension
from rota.engines.sqlite.batches import callback_if_ended
from rota.engines.sqlite.claim import find_groups, find_runs
from rota.engines.sqlite.dead import bury, end
from rota.engines.sqlite.lines import NO_LIMIT, Handle, Line
from rota.engines.sqlite.options import open_line
from rota.engines.sqlite.places import COLUMNS, READY, Job, first_ready, forget, put_back, refresh, step_in
from rota.errors import LeaseLost


class NotAllDeleted(Exception):
    """Some of the jobs cannot simply be deleted. Undo the operation and settle them one by one."""


# After a backup was restored into a file in use, ids and tokens come again. So each check of a claim also compares when
# it began: otherwise a worker that has an old claim could end another job.

# Finds nothing if the options of the queue have changed. NOT INDEXED leaves the primary key. After an ANALYZE, the
# planner would read the whole index of deadlines.
ACK = Statement(
    """DELETE FROM rota_jobs NOT INDEXED WHERE id BETWEEN ?4 AND ?5 AND token = ?6 + id AND claimed_at = ?7
        AND running AND valid_until >= ?1 AND NOT keep_done AND batch IS NULL
        AND queue = (SELECT id FROM rota_queues WHERE id = ?2 AND options = ?3)""",
    False,
)
ACK_IN_BATCHES = Statement(ACK.text.replace("AND batch IS NULL", ""), False)
BATCHES_OF = Statement(
    "SELECT DISTINCT batch FROM rota_jobs WHERE id IN (SELECT value FROM json_each(?)) AND +batch IS NOT NULL"
)
# Groups in which no job stands in the line.
VACANT = Statement(
    f"""SELECT value FROM json_each(?)
    WHERE NOT EXISTS (SELECT 1 FROM rota_jobs AS j WHERE j.id = {first_ready("value")} AND turn IS NOT NULL)"""
)


def ack(now: int, handle: Handle, claim: Claim) -> Steps[bool]:
    """End one claim as done, without a result."""
    groups = find_groups([claim]) if claim.group is not None else set()
    if handle.known is not None and None not in groups:
        number, text, line = handle.known
        run = claim.id, claim.id, claim.token - claim.id, claim.claimed_at
        if (yield ACK, (now, number, text, *run)):
            if groups:
                yield from _leave(now, line, [*groups])
            return True
    return (yield from ack_many(now, handle, [claim], False))[0]


def ack_many(now: int, handle: Handle, claims: Sequence[Claim], strict: bool) -> Steps[list[bool]]:
    """End claims as done, without results, in a few statements whatever their number.

    Raises ``NotAllDeleted`` if only some of them are valid claims of jobs that are not kept.
    """
    groups = find_groups(claims)
    if handle.known is not None and None not in groups:
        number, text, line = handle.known
        runs = [(now, number, text, *run) for run in find_runs(sorted(claims))]
        deleted = yield ACK, runs
        batches = [] if deleted else (yield BATCHES_OF, (str([claim.id for claim in claims]),))
        if batches:
            deleted = yield ACK_IN_BATCHES, runs
        if deleted == len(claims):
            if groups:
                yield from _leave(now, line, [*groups])
            for (batch,) in batches:
                yield from callback_if_ended(now, batch)
            return [True] * deleted
        if deleted:
            raise NotAllDeleted
    return (yield from settle(now, handle, [Settlement(claim, "ack") for claim in claims], strict=strict))


def _leave(now: int, line: Line, groups: list[Any]) -> Steps[None]:
    """Let the groups go on after their running jobs have ended."""
    if line.limit == NO_LIMIT:
        # The next jobs stepped in at the claim.
        yield from forget(groups)
        return
    if line.limit > 1:
        groups = [group for (group,) in (yield VACANT, (str(groups),))]
    if groups:
        yield from step_in(now, line, groups)


# -- One by one --------------------------------------------------------------------------------------------------------

FIND = Statement(f"SELECT {COLUMNS} FROM rota_jobs WHERE id = ? AND queue = ? AND token = ? AND claimed_at = ?")
LAST_CLAIM = Statement("SELECT last_number FROM rota_groups WHERE id = ?")
FAILURES = Statement("SELECT worker_id, claimed_at, last_error, failures FROM rota_jobs WHERE id = ?")
KEEPS_DONE = Statement("SELECT keep_done FROM rota_jobs WHERE id = ?")
NOTE_FAILURE = Statement("UPDATE rota_jobs SET last_error = ?, failures = ? WHERE id = ?", False)
GIVE_BACK = Statement(
    """UPDATE rota_jobs SET run_at = ?1, attempts = attempts - ?2, releases = releases + ?2, token = NULL,
        worker_id = NULL, lapsed_at = NULL WHERE id = ?3""",
    False,
)


def settle(now: int, handle: Handle, settlements: Sequence[Settlement], *, strict: bool = False) -> Steps[list[bool]]:
    """End claims, each with its own outcome, and return which of them were valid."""
    line = yield from open_line(now, handle)
    valid = []
    for settlement in settlements:
        job = yield from _find_claimed(now, line, settlement.claim)
        if job is not None:
            yield from _settle_job(now, line, job, settlement)
            if (pause := rules.requested_pause(settlement, now)) is not None:
                yield from prolong_suspension(now, handle, *pause, rules.PAUSED.format(job.id))
        elif strict:
            raise LeaseLost(
                f"the claim of job {settlement.claim.id} is no longer valid, so nothing was changed: another worker "
                "may have claimed the job after the deadline"
            )
        valid.append(job is not None)
    return valid


def _find_claimed(now: int, line: Line, claim: Claim) -> Steps[Job | None]:
    """Return the job if the claim may still settle it (Q6)."""
    for row in (yield FIND, (claim.id, line.queue, claim.token, claim.claimed_at)):
        job = Job._make(row)
        if job.running and job.valid_until is not None and not rules.is_lease_expired(job.valid_until, now):
            return job
        if line.transport and not rules.is_expired(job.expires_at, now):
            # T3: a lapsed lease counts until the next claim in the group, unless the message has expired.
            ((last_number,),) = yield LAST_CLAIM, (job.group_number,)
            return job if last_number == claim.token else None
    return None


def _settle_job(now: int, line: Line, job: Job, settlement: Settlement) -> Steps[None]:
    outcome = settlement.outcome
    if outcome == "ack":
        yield from _finish(now, line, job, settlement.result)
    elif outcome == "release":
        yield from _give_back(now, line, job, settlement.delay, released=1)
    else:
        yield from _note_failure(now, job, settlement.error)
        if outcome == "fail":
            yield from bury(now, line, job, rules.FAILED)
        elif rules.is_exhausted(job.attempts, job.max_attempts):
            yield from bury(now, line, job, rules.MAX_ATTEMPTS)
        else:
            yield from _give_back(now, line, job, settlement.delay, released=0)


def _finish(now: int, line: Line, job: Job, result: str | None) -> Steps[None]:
    ((keep_done,),) = yield KEEPS_DONE, (job.id,)
    yield from end(now, line, job, "done" if keep_done else None, result=result)


def _note_failure(now: int, job: Job, error: str | None) -> Steps[None]:
    ((worker_id, claimed_at, last_error, failures),) = yield FAILURES, (job.id,)
    failures = rules.add_failure(failures, now=now, worker_id=worker_id, claimed_at=claimed_at, error=error)
    yield NOTE_FAILURE, (error or last_error, failures, job.id)


def _give_back(now: int, line: Line, job: Job, delay: int | None, *, released: int) -> Steps[None]:
    """Make a job pending again. Without a delay it keeps its ready time."""
    run_at = job.run_at if delay is None else now + delay
    yield GIVE_BACK, (run_at, released, job.id)
    if line.transport and delay:
        # T4: the group is parked, which counts as running.
        yield PARK, (run_at, job.id)
        assert job.group_number is not None
        yield from refresh(now, line, job.group_number)
    else:
        yield from put_back(now, line, job._replace(run_at=run_at, token=None))


PARK = Statement(f"UPDATE rota_jobs SET stage = {READY}, running = 1, turn = NULL, valid_until = ? WHERE id = ?", False)

# -- Without tokens ----------------------------------------------------------------------------------------------------

FIND_OWN = Statement(
    f"""SELECT {COLUMNS} FROM rota_jobs
    WHERE id = ? AND queue = ? AND running AND worker_id = ? AND +valid_until >= ?"""
)


def ack_ids(now: int, handle: Handle, ids: Sequence[int], worker_id: str, *, strict: bool = False) -> Steps[int]:
    """Ack the jobs that a worker has claimed, and return how many."""
    line = yield from open_line(now, handle)
    acked = 0
    for id in ids:
        rows = yield FIND_OWN, (id, line.queue, worker_id, now)
        for row in rows:
            yield from _finish(now, line, Job._make(row), None)
        if strict and not rows:
            raise LeaseLost(f"worker {worker_id!r} has no valid claim of job {id}, so nothing was changed")
        acked += len(rows)
    return acked


# -- Renewal -----------------------------------------------------------------------------------------------------------

RENEW = Statement(
    """UPDATE rota_jobs SET valid_until = ?
    WHERE id = ? AND queue = ? AND token = ? AND claimed_at = ? AND running AND +valid_until >= ?""",
    False,
)

REPORT = Statement(
    """UPDATE rota_jobs SET progress = ?
    WHERE id = ? AND queue = ? AND token = ? AND claimed_at = ? AND running AND +valid_until >= ?""",
    False,
)


def heartbeat(
    now: int, handle: Handle, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None] = ()
) -> Steps[list[int | None]]:
    """Renew claims and return their deadlines, or ``None`` for each that is lost."""
    line = yield from open_line(now, handle)
    deadlines = [now + (claim.visibility if extend is None else extend) for claim in claims]
    renewals: list[tuple[Any, ...]] = [
        (deadline, claim.id, line.queue, claim.token, claim.claimed_at, now)
        for deadline, claim in zip(deadlines, claims, strict=True)
    ]
    if progress:
        yield REPORT, [(text, *renewal[1:]) for text, renewal in zip(progress, renewals, strict=True) if text]
    if (yield RENEW, renewals) == len(claims):
        return [*deadlines]
    # Renewing again changes nothing, and tells which ones are lost.
    renewed: list[int | None] = []
    for renewal in renewals:
        renewed.append(renewal[0] if (yield RENEW, renewal) else None)
    return renewed

"""Ends and renews claims (Q6, Q7)."""

from __future__ import annotations

from collections.abc import Sequence
from heapq import heappush
from typing import TYPE_CHECKING

from rota.core import rules
from rota.core.models import Claim, Settlement
from rota.engines.base.interrupts import wait_for
from rota.engines.memory.changes import Changes
from rota.engines.memory.data import patience
from rota.engines.memory.jobs import Ended, Job
from rota.engines.memory.line import Line
from rota.engines.memory.undoing import Refused
from rota.errors import LeaseLost

if TYPE_CHECKING:
    from rota.engines.memory.queue import MemoryQueue


def claimed_job(line: Line, claim: Claim, now: int, changes: Changes | None) -> Job | None:
    """Return the job if the claim may still settle it (Q6)."""
    job = line.jobs.get(claim.id)
    if job is None or job.claim is None or job.claim.token != claim.token:
        return None
    present: Claim | None = job.claim
    if line.locked and job.id in line.locked:
        lock = line.locked[job.id]
        if lock.owner is not changes:
            raise line.busy(f"job {job.id}")
        present = lock.claim
    if present is None:
        return None
    if not rules.is_lease_expired(present.claim_expires_at, now):
        return job
    # T3: a lapsed lease counts until the next claim in the group, unless the message has expired.
    if line.transport and job.group is not None and not rules.is_expired(job.expires_at, now):
        return job if job.group.token == claim.token else None
    return None


def ack(queue: MemoryQueue, claim: Claim) -> bool:
    """End one claim as done, without a result. This is ``MemoryQueue.ack``.

    Most jobs only have to be deleted. For these it does the same as ``settle_all``, but calls few functions, as
    ``claiming.claim`` does.
    """
    data = queue.engine.data
    line = queue.line or queue.join()
    lock = data.lock
    if lock.acquire(False):
        try:
            number = claim.id
            job = line.jobs.get(number)
            if (
                job is not None
                and job.claim is claim
                and not job.is_special
                and data.changing is None
                # Whether it has lapsed does not matter in a transport (T3).
                and (line.transport or line.latest <= data.now() <= line.quiet_until)
            ):
                data.changing = line
                # The ack is complete with this deletion. If the rest is interrupted, the line is rebuilt.
                del line.jobs[number]
                if line.old_claims:
                    line.remove_claim(job)
                group = job.group
                if group is not None:
                    after = group.first
                    if (
                        line.transport
                        and after is not None
                        and after.run_at <= line.latest
                        and (level := line.only_level) is not None
                        and after.priority == line.only_priority
                        and not (group.early or line.suspensions or line.locked)
                    ):
                        # ``leave_group`` in the usual case of a transport.
                        group.running = 0
                        group.size -= 1
                        group.entry = entry = (1, group.token, group)
                        if level.in_order and entry < level.in_order[-1]:
                            heappush(level.early, entry)
                        else:
                            level.in_order.append(entry)
                    else:
                        group.running -= 1
                        line.leave_group(group, line.latest)
                data.changing = None
                return True
        finally:
            lock.release()
    # Otherwise ``wait_for`` would take this function for an operation that has the lock.
    del lock
    return data.run(line, settle_all, [Settlement(claim, "ack")], False, None)[0]


def ack_many(queue: MemoryQueue, claims: Sequence[Claim], *, strict: bool = False) -> list[bool]:
    """End claims as done, without results. This is ``MemoryQueue.ack_many``.

    It begins with the jobs that only have to be deleted, and leaves the others to ``settle_all``. It calls few
    functions, as ``claiming.claim`` does.
    """
    data = queue.engine.data
    line = queue.line or queue.join()
    lock = data.lock
    if not lock.acquire(False):
        wait_for(lock, patience())
    try:
        now = data.now()
        if data.changing is None and line.latest <= now <= line.quiet_until and not (strict or line.locked):
            data.changing = line
            line.latest = now
            jobs = line.jobs
            # If this is interrupted, ``line.recover`` takes the acks back.
            removed: list[Job] = []
            line.removed = removed
            for claim in claims:
                number = claim.id
                job = jobs.get(number)
                if job is None or job.claim is not claim or job.is_special:
                    break
                removed.append(job)
                del jobs[number]
                if line.old_claims:
                    line.remove_claim(job)
                group = job.group
                if group is not None:
                    group.running -= 1
                    after = None if group.early or line.suspensions else group.first
                    if line.transport and after is not None and after.run_at <= now:
                        # ``leave_group`` in the usual case of a transport.
                        group.size -= 1
                        line.enter(group, after.priority, 1, group.token)
                    else:
                        line.leave_group(group, now)
            valid = [True] * len(removed)
            if len(removed) < len(claims):
                line.undo.note(restore_jobs, jobs, removed)
                line.removed = ()
                others = [Settlement(claim, "ack") for claim in claims[len(removed) :]]
                valid += settle_all(line, now, others, False, None)
                line.undo.steps.clear()
            line.removed = ()
            data.changing = None
            return valid
    finally:
        lock.release()
    # Otherwise ``wait_for`` would take this function for an operation that has the lock.
    del lock
    return data.run(line, settle_all, [Settlement(claim, "ack") for claim in claims], strict, None)


def restore_jobs(jobs: dict[int, Job], removed: Sequence[Job]) -> None:
    """Take back acks."""
    for job in removed:
        jobs[job.id] = job


def settle_all(
    line: Line, now: int, settlements: Sequence[Settlement], strict: bool, changes: Changes | None
) -> list[bool]:
    """End claims in any way, also in a transaction."""
    if strict or line.locked:
        # Raises an error before anything is changed.
        valid = {one.claim.token for one in settlements if claimed_job(line, one.claim, now, changes)}
        if strict and len(valid) < len(settlements):
            raise lease_lost(line, len(settlements) - len(valid), len(settlements))
    return [settle_one(line, now, settlement, changes) for settlement in settlements]


def lease_lost(line: Line, lost: int, total: int) -> Refused:
    """Return the error for claims that are not valid (X3)."""
    return Refused(
        LeaseLost(
            f"{lost} of {total} claims of queue {line.name!r} are not valid any more, so nothing was changed: roll "
            "back, because other workers may have these jobs"
        )
    )


def settle_one(line: Line, now: int, settlement: Settlement, changes: Changes | None) -> bool:
    job = claimed_job(line, settlement.claim, now, changes)
    if job is None:
        return False
    if changes is None:
        apply(line, now, job, settlement)
    else:
        outcome = settlement.outcome
        changes.lock(
            line, now, job, has_ended=outcome in ("ack", "fail") or (outcome == "retry" and job.is_exhausted())
        )
        changes.add(apply, line, now, job, settlement)
    return True


def apply(line: Line, now: int, job: Job, settlement: Settlement) -> None:
    """End a claim that was found valid."""
    outcome, error = settlement.outcome, settlement.error
    if outcome == "ack":
        finish(line, now, job, settlement.result)
        return
    job.note(line.undo)
    if outcome == "release":
        give_back(line, now, job, settlement.delay, attempts=-1)
    else:
        note_failure(job, error, now)
        if outcome == "fail":
            line.bury(job, rules.FAILED, now)
        elif job.is_exhausted():
            line.bury(job, rules.MAX_ATTEMPTS, now)
        else:
            give_back(line, now, job, settlement.delay)
    if (pause := rules.requested_pause(settlement, now)) is not None:
        group, until = pause
        present = line.suspension(group, now)
        if present is None or (present.until is not None and present.until < until):
            line.pause(group, rules.PAUSED.format(settlement.claim.id), until, now)


def finish(line: Line, now: int, job: Job, result: str | None) -> None:
    """End a job that was done."""
    line.leave(job, now)
    if job.key is not None:
        line.keys.end(job, now)
    if job.stamp.keep_done:
        job.note(line.undo)
        line.end(job, Ended(job, "done", now, result=result))
    if job.batch is not None:
        job.batch.leave(line, job.id)


def note_failure(job: Job, error: str | None, now: int) -> None:
    """Keep the last error and the last five failures (D1)."""
    assert job.claim is not None
    job.last_error = error or job.last_error
    job.failures = rules.add_failure(
        job.failures, now=now, worker_id=job.claim.worker_id, claimed_at=job.claim.claimed_at, error=error
    )


def give_back(line: Line, now: int, job: Job, delay: int | None, attempts: int = 0) -> None:
    """Make a job pending again. Without a delay it keeps its ready time, and so its place in its group."""
    assert job.claim is not None
    line.take_out(job)
    job.attempts = job.claim.attempts + attempts
    job.releases -= attempts
    job.claim = None
    if delay is not None:
        job.run_at = now + delay
        job.parked_until = job.run_at if line.transport and delay > 0 else None
    line.place(job, now)


def ack_ids(line: Line, now: int, ids: Sequence[int], worker_id: str, strict: bool, changes: Changes | None) -> int:
    """Ack jobs of a worker (Q9)."""
    jobs = [line.jobs.get(number) for number in dict.fromkeys(ids)]
    claims = [present_claim(line, job, changes) for job in jobs if job is not None]
    # A lapsed claim does not count here, also in a transport, because its token is not known.
    mine = [
        claim
        for claim in claims
        if claim and claim.worker_id == worker_id and not rules.is_lease_expired(claim.claim_expires_at, now)
    ]
    if strict and len(mine) < len(ids):
        raise lease_lost(line, len(ids) - len(mine), len(ids))
    return sum(settle_all(line, now, [Settlement(claim, "ack") for claim in mine], strict, changes))


def present_claim(line: Line, job: Job, changes: Changes | None) -> Claim | None:
    """Return the claim of a job as this transaction has left it."""
    lock = line.locked.get(job.id)
    return job.claim if lock is None or lock.owner is not changes else lock.claim


def heartbeat(
    line: Line,
    now: int,
    claims: Sequence[Claim],
    extend: int | None,
    progress: Sequence[str | None],
    changes: Changes | None,
) -> list[int | None]:
    """Renew claims and return their deadlines."""
    return [
        renew(line, now, claim, extend, text, changes)
        for claim, text in zip(claims, progress or [None] * len(claims), strict=True)
    ]


def renew(
    line: Line, now: int, claim: Claim, extend: int | None, progress: str | None, changes: Changes | None
) -> int | None:
    job = line.jobs.get(claim.id)
    if job is None or job.claim is None or job.claim.token != claim.token:
        return None
    present: Claim | None = job.claim
    if line.locked and job.id in line.locked:
        lock = line.locked[job.id]
        if lock.owner is not changes:
            # Another transaction decides about it, so it is neither renewed nor lost.
            return job.claim.claim_expires_at
        present = lock.claim
    if present is None or rules.is_lease_expired(present.claim_expires_at, now):
        return None
    deadline = now + (claim.visibility if extend is None else extend)
    renewed = present._replace(claim_expires_at=deadline)
    if changes is None:
        store_renewal(line, now, job, renewed, progress)
    else:
        changes.lock(line, now, job, renewed)
        changes.add(store_renewal, line, now, job, renewed, progress)
    return deadline


def store_renewal(line: Line, now: int, job: Job, renewed: Claim, progress: str | None) -> None:
    """Give a valid claim its new deadline."""
    job.note(line.undo)
    if progress is not None:
        job.progress = progress
    # In a transaction, the old deadline may have passed since the renewal, and then the job is back in the line.
    line.take_out(job)
    job.claim = renewed
    line.place(job, now)

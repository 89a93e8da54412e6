"""Acquiring, renewing and settling leases on behalf of queues, jobs and transports."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from rota.client import claims
from rota.client._async import runtime
from rota.client.bound_queue import BoundQueue
from rota.client.claims import ClaimedJob
from rota.client.open_store import POLL_INTERVAL
from rota.client.transactions import Tx
from rota.errors import EngineBusy, RotaError
from rota.model import consumers
from rota.model.rows import Claim, ClaimRequest, Settlement
from rota.utils import units, validation
from rota.utils.clock import ControllableClock, monotonic
from rota.utils.notifier import Address
from rota.utils.units import MICROSECONDS, Duration

_MIN_SLEEP = 0.001
_BUSY_SLEEP = 0.05
_PRUNE_INTERVAL = units.MINUTE
_PRUNE_CATCH_UP_INTERVAL = units.SECOND


async def claim(
    context: BoundQueue,
    worker_id: str | None,
    n: int,
    visibility: Duration | None,
    min_priority: int | None,
    wait: Duration,
) -> list[Claim]:
    """Validate the arguments and claim up to `n` jobs, waiting for the first if necessary."""
    session = context.session
    request = ClaimRequest(
        session.worker_id() if worker_id is None else validation.name(worker_id, "worker_id"),
        n,
        None if visibility is None else units.positive(visibility, "visibility"),
        None if min_priority is None else units.priority(min_priority, "min_priority"),
        keep_dead=session.transport_keep_dead.get(context.name),
    )
    timeout = units.not_negative(wait, "wait")
    session.check_outside_transaction("claims cannot join one, so claim first")
    if n <= 0:
        return []
    if timeout == 0:
        return await _claim_once(context, request)
    if session.controllable_clock is not None and session.controllable_clock.autojump:
        return await _claim_with_autojump(context, request, timeout, session.controllable_clock)
    return await _claim_blocking(context, request, timeout)


async def _claim_once(context: BoundQueue, request: ClaimRequest) -> list[Claim]:
    session, name = context.session, context.name
    session.check_writable()
    now = session.engine.now()
    # The upper bound allows for a clock that has moved back.
    if not now < session.prune_due_at.get(name, now) <= now + _PRUNE_INTERVAL:
        await _prune(context, now)
    # The mark comes first, because a call that is cancelled after its claim would lose the jobs.
    if session.late_claims.get(name, 0) > 1 and abs(now - session.marked_at.get(name, 0)) >= consumers.MARK_INTERVAL:
        await _mark_as_served(context, now)
    result = await runtime.claim(context, request)
    is_late = len(result.claims) == request.total > 0 and now - result.claims[0].run_at >= consumers.BACKLOG_AGE
    session.late_claims[name] = session.late_claims.get(name, 0) + 1 if is_late else 0
    if result.dead_ids:
        session.notifier.wake(*result.dead_ids)
    if handle_options := context.consumer_options:
        handle_options.warn_if_ignored(result.claims, request, session.warned_options)
    return result.claims


async def _mark_as_served(context: BoundQueue, now: int) -> None:
    session = context.session
    session.marked_at[context.name] = now
    notes = session.engine.notes
    with suppress(RotaError):  # The claim reports whatever also affects it.
        mark = consumers.note_name(context.name), None, now + consumers.MARK_LIFETIME
        await runtime.call(session.engine, notes.put, *mark)
        await runtime.call(session.engine, notes.prune)


async def _prune(context: BoundQueue, now: int) -> None:
    """Free some expired keys, rates and pauses, which would pile up in a queue that no worker sweeps."""
    session = context.session
    session.prune_due_at[context.name] = now + _PRUNE_INTERVAL
    with suppress(RotaError):  # The claim reports whatever also affects it.
        if await runtime.call(session.engine, context.engine.prune):
            session.prune_due_at[context.name] = now + _PRUNE_CATCH_UP_INTERVAL


async def _claim_blocking(context: BoundQueue, request: ClaimRequest, timeout: int) -> list[Claim]:
    deadline = monotonic() + units.seconds(timeout)
    with context.session.notifier.waiting(runtime.Waiter(context.address)) as waiter:
        while True:
            waiter.clear()
            started_at = monotonic()
            remaining = deadline - started_at
            try:
                claimed = await _claim_once(context, request)
                if claimed or remaining <= 0:
                    return claimed
                sleep = await _time_until_due(context, started_at)
            except EngineBusy:
                if remaining <= 0:
                    raise
                sleep = _BUSY_SLEEP
            await waiter.wait(min(remaining, sleep))


async def _time_until_due(context: BoundQueue, claim_started_at: float) -> float:
    """Return how many seconds to sleep after an empty claim."""
    if context.session.controllable_clock is not None:
        return POLL_INTERVAL  # Moving the clock wakes the waiter.
    elapsed = round((monotonic() - claim_started_at) * MICROSECONDS)
    next_due = await runtime.call(context.session.engine, context.engine.next_due, elapsed)
    if next_due.due_at is None:
        return POLL_INTERVAL
    return min(POLL_INTERVAL, max(units.seconds(next_due.due_at - next_due.now), 0) + _MIN_SLEEP)


async def _claim_with_autojump(
    context: BoundQueue, request: ClaimRequest, timeout: int, clock: ControllableClock
) -> list[Claim]:
    """Advance the test clock instead of sleeping."""
    deadline = clock.now_microseconds() + timeout
    while True:
        claimed = await _claim_once(context, request)
        if claimed or clock.now_microseconds() >= deadline:
            return claimed
        next_due = await runtime.call(context.session.engine, context.engine.next_due)
        clock.jump_to(deadline if next_due.due_at is None else min(next_due.due_at, deadline))


async def settle(context: BoundQueue, job: ClaimedJob, settlement: Settlement, tx: Tx) -> bool:
    """Settle one job and return whether its lease was valid."""
    return belongs_to(context, job, tx) and await settle_many(context, [(job, settlement)], tx) == 1


async def settle_many(context: BoundQueue, entries: Sequence[tuple[ClaimedJob, Settlement]], tx: Tx) -> int:
    """Settle jobs of this queue in one operation and return how many leases were valid."""
    scope = context.session.write_target(tx, runtime.IS_ASYNC)
    if not entries:
        return 0
    # Announce first, or the worker's heartbeat could mistake the settled job for a lost lease.
    for job, settlement in entries:
        claims.announce_settlement(job, settlement.outcome, tx)
    try:
        settlements = [settlement for _, settlement in entries]
        valid = await runtime.call(scope.runner, scope.bind(context.engine).settle, settlements, strict=tx is not None)
    except BaseException:
        for job, _ in entries:
            claims.announce_settlement(job, None, tx)
        raise

    addresses: set[Address] = set()
    for (job, settlement), is_valid in zip(entries, valid, strict=True):
        if not is_valid:
            claims.announce_settlement(job, None, tx)
            continue
        addresses.add(job.id)
        # Acking a job without a group unblocks no successor, so idle consumers can stay asleep.
        if settlement.outcome != "ack" or job.group is not None:
            addresses.add(context.address)
    scope.wake(*addresses)
    return len(valid) - valid.count(False)


async def renew(context: BoundQueue, jobs: Sequence[ClaimedJob], extend: Duration | None, tx: Tx) -> set[ClaimedJob]:
    """Renew leases and store new progress. Return the jobs whose leases are still valid."""
    extension = None if extend is None else units.positive(extend, "extend")
    scope = context.session.write_target(tx, runtime.IS_ASYNC)
    jobs = [job for job in jobs if belongs_to(context, job, tx)]
    if not jobs:
        return set()
    for job in jobs:  # Before the call, because a worker may renew the lease at the same time.
        claims.announce_heartbeat(job, 0 if extension is None else context.session.engine.now() + extension)
    progress = [claims.unsaved_progress(job) for job in jobs]
    deadlines = await runtime.call(
        scope.runner,
        scope.bind(context.engine).heartbeat,
        [claims.claim_to_renew(job) for job in jobs],
        extension,
        progress if any(progress) else (),
    )
    if tx is not None and None in deadlines:
        raise claims.lease_lost()

    # The call may have waited. Its deadlines will not do instead, because the store leaves a locked job's unchanged.
    requested = 0 if extension is None else context.session.engine.now() + extension
    renewed = set()
    for job, deadline, stored_progress in zip(jobs, deadlines, progress, strict=True):
        if deadline is None:
            claims.record_lost_lease(job)
        else:
            claims.announce_heartbeat(job, requested)
            claims.record_heartbeat(job, deadline, stored_progress)
            renewed.add(job)
            if stored_progress is not None:
                scope.wake(job.id)
    return renewed


def belongs_to(context: BoundQueue, job: ClaimedJob, tx: Tx) -> bool:
    """Return whether a job was claimed from this queue. In a transaction, raise `LeaseLost` if it was not."""
    is_own = context.is_same_queue(claims.check_job(job).context)
    if not is_own and tx is not None:
        raise claims.lease_lost()
    return is_own

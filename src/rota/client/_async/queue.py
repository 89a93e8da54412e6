"""``AsyncQueue``. ``tools/make_sync.py`` writes their sync form."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, get_args

from rota import telemetry
from rota.client import arguments
from rota.client._async.batch import AsyncBatch
from rota.client._async.dead import AsyncDeadLetters
from rota.client._async.inspecting import AsyncInspection
from rota.client._async.job import AsyncJob
from rota.client._async.waiting import wait_for_claims
from rota.client.job_base import JobBase, new_progress
from rota.client.queue_base import causes, lease_lost, new_tuple
from rota.client.transaction_base import Scope, Tx, in_transaction
from rota.core import rules, units, validation
from rota.core.models import Claim, NewBatch, NewJob, Outcome, PauseScope, Settlement, State, When
from rota.core.notifier import WORKERS
from rota.core.units import Duration, Instant
from rota.telemetry import API, MODULES

if TYPE_CHECKING:
    from rota.client.causes import DeadLetterFilter
    from rota.client.records import JobSpec

P = ParamSpec("P")
T = TypeVar("T")
Error = str | BaseException


class AsyncQueue(AsyncInspection, AsyncDeadLetters):
    """A named line of jobs. Many handles, processes and machines may use it at the same time.

    Wrong arguments raise ``TypeError`` or ``ValueError`` before any effect. All calls can raise ``StoreClosed`` and the
    errors of the engine. Contract: L, Q, D.
    """

    _job_type = AsyncJob
    _asynchronous = True

    # -- Enqueue -------------------------------------------------------------------------------------------------------

    async def enqueue(
        self,
        payload: Any,
        *,
        group: str | None = None,
        name: str | None = None,
        delay: Duration | None = None,
        run_at: Instant | None = None,
        priority: int = 0,
        expires: Duration | None = None,
        max_attempts: int | None = None,
        visibility: Duration | None = None,
        backoff: Duration | None = None,
        keep_done: Duration | None = None,
        keep_dead: Duration | None = None,
        unique_key: str | None = None,
        unique_for: Duration | None = None,
        on_conflict: Literal["return", "replace", "raise"] = "return",
        headers: Mapping[str, str] | None = None,
        tx: Tx = None,
    ) -> int:
        """Store a job and return its id, or the id of the job that already has its ``key``.

        Durations are seconds, ``run_at`` is POSIX seconds or an aware ``datetime``. Raises ``PayloadError`` or
        ``PayloadTooLarge`` for a payload that cannot be stored, and ``DuplicateJob`` as ``on_conflict`` says.
        Contract: Q1, Q2, Q15.
        """
        job = self._new_job(
            payload,
            group,
            name,
            delay,
            run_at,
            priority,
            expires,
            max_attempts,
            visibility,
            backoff,
            keep_done,
            keep_dead,
            unique_key,
            unique_for,
            on_conflict,
            headers,
        )
        return abs(await self._enqueue(job, tx))

    async def _enqueue(self, job: NewJob, tx: Tx) -> int:
        """Store a job and return its id, or minus the id of the job that has its key."""
        if API in MODULES:
            (number,) = await self._enqueue_traced([job], tx)
            return number
        scope = self._scope(tx) if tx is not None or in_transaction() else self._alone
        number = await scope.call(scope.queue.enqueue, job)
        scope.wake(self._address)
        return number

    async def enqueue_many(self, items: Iterable[Any | JobSpec], *, tx: Tx = None) -> list[int]:
        """Store all payloads or ``JobSpec`` objects, or none of them, and return their ids in order."""
        return [abs(id) for id in await self._enqueue_many(self._new_jobs(items), tx)]

    async def _enqueue_many(self, jobs: list[NewJob], tx: Tx) -> list[int]:
        return await (self._enqueue_traced(jobs, tx) if API in MODULES else self._enqueue_all(jobs, tx))

    async def _enqueue_traced(self, jobs: list[NewJob], tx: Tx) -> list[int]:
        with telemetry.enqueue(self.name, jobs) as span:
            return span.stored(await self._enqueue_all(span.jobs, tx))

    async def _enqueue_all(self, jobs: Sequence[NewJob], tx: Tx) -> list[int]:
        scope = self._scope(tx)
        numbers = await scope.call(scope.queue.enqueue_many, jobs)
        scope.wake(self._address)
        return numbers

    async def enqueue_batch(
        self,
        items: Iterable[Any | JobSpec],
        then: JobSpec,
        *,
        when: Literal["settled", "done"] = "settled",
        name: str | None = None,
        tx: Tx = None,
    ) -> AsyncBatch:
        """Store payloads or ``JobSpec`` objects, and enqueue ``then`` once, when all these jobs have ended.

        With ``when="done"``, a dead job holds ``then`` back until it is redriven and succeeds, or is purged. ``then``
        goes to the same queue, or to its ``queue=``. Contract: B1, B2.
        """
        return await self._enqueue_batch(self._new_jobs(items), self._new_batch(then), when, name, tx)

    async def _enqueue_batch(
        self, jobs: list[NewJob], batch: NewBatch, when: Any, name: str | None, tx: Tx
    ) -> AsyncBatch:
        when = arguments.one_of(when, "when", get_args(When))
        batch = batch._replace(when=when, name=validation.optional_name(name, "name"))
        if batch.queue == self.name:
            # This handle stores them once, so that they do not replace what was configured later.
            batch = batch._replace(options={})
        if API in MODULES:
            with telemetry.enqueue(self.name, [*jobs, batch.callback]) as span:
                *jobs, then = span.jobs
                return await self._store_batch(jobs, batch._replace(callback=then), tx)
        return await self._store_batch(jobs, batch, tx)

    async def _store_batch(self, jobs: list[NewJob], batch: NewBatch, tx: Tx) -> AsyncBatch:
        scope = self._scope(tx)
        number = await scope.call(scope.queue.enqueue_batch, jobs, batch)
        # A worker begins to look at batches.
        scope.wake(self._address, WORKERS)
        return AsyncBatch(self, number, batch.name)

    # -- Claim ---------------------------------------------------------------------------------------------------------

    async def claim_one(
        self,
        worker_id: str | None = None,
        *,
        visibility: Duration | None = None,
        min_priority: int | None = None,
        wait: Duration = 0,
    ) -> AsyncJob | None:
        """Claim the job at the front of the line, or return ``None`` if there is none within ``wait`` seconds.

        Contract: L1, Q3, Q4, X7.
        """
        claims = await self._claim(worker_id, 1, visibility, min_priority, wait)
        return self._job(claims[0]) if claims else None

    async def claim_batch(
        self,
        worker_id: str,
        n: int,
        *,
        visibility: Duration | None = None,
        min_priority: int | None = None,
        wait: Duration = 0,
    ) -> list[AsyncJob]:
        """Claim up to ``n`` jobs from the front of the line. Return as soon as there are any."""
        claims = await self._claim(worker_id, arguments.count(n), visibility, min_priority, wait)
        return [self._job(claim) for claim in claims]

    async def _claim(
        self, worker_id: str | None, n: int, visibility: Duration | None, min_priority: int | None, wait: Duration
    ) -> list[Claim]:
        if in_transaction():
            self._scope(None)
        last_worker, last_visibility, last_priority, worker, lasts, floor = self._last_claim
        if not (worker_id is last_worker and visibility is last_visibility and min_priority is last_priority):
            worker, lasts, floor = self._check_claim(worker_id, visibility, min_priority)
        if type(wait) is int and wait == 0:
            return await self._claim_now(worker, n, lasts, floor)
        claim = partial(self._claim_now, worker, n, lasts, floor)
        next_due = partial(self._alone.call, self._engine.next_due)
        microseconds = units.not_negative(wait, "wait") if n else 0
        return await wait_for_claims(self._core, self._address, microseconds, claim, next_due)

    # -- Settle --------------------------------------------------------------------------------------------------------

    async def ack(self, job: AsyncJob, result: Any = None, *, tx: Tx = None) -> bool:
        """End a job as done, see ``job.ack``."""
        text = None if result is None else self._encode_result(result)
        return await self._settle(job, tx, "ack", result=text)

    async def ack_batch(self, jobs_or_ids: Iterable[AsyncJob | int], worker_id: str, *, tx: Tx = None) -> int:
        """End several jobs as done and return how many of the claims were valid.

        Ids are checked by ``worker_id`` alone, so they are safe only if worker ids are never used again. Contract: Q9.
        """
        worker, jobs_or_ids = validation.name(worker_id, "worker_id"), list(jobs_or_ids)
        claims, ids, foreign = self._claims_and_ids(jobs_or_ids)
        scope = self._scope(tx)
        strict = scope.transaction is not None
        if strict and foreign:
            raise lease_lost()
        # If the ids are not valid, the claims must stay as they are, too.
        outer = scope.transaction if claims and ids else None
        if outer is not None:
            await outer.call_async(outer.savepoint, "rota_batch")
        # Noted as in ``_settle``, for a handler that ends its own job.
        handled = [job for job in jobs_or_ids if isinstance(job, JobBase) and job._notes_end]
        for job in handled:
            job._note_end(tx or True)
        try:
            valid = await scope.call(scope.queue.ack_many, claims, strict=strict) if claims else []
            count = sum(valid)
            count += await scope.call(scope.queue.ack_ids, ids, worker, strict=strict) if ids else 0
            ended = {claim.token for claim, is_valid in zip(claims, valid, strict=True) if is_valid} if handled else ()
        except BaseException:
            ended = ()
            if outer is not None:
                await outer.call_async(outer.rollback_to, "rota_batch")
            raise
        finally:
            for job in handled:
                if job._claim.token not in ended:
                    job._note_end(None)
        if outer is not None:
            await outer.call_async(outer.release, "rota_batch")
        # The end of jobs without a group makes no other one claimable.
        queue = [self._address] if ids or any(claim.group is not None for claim in claims) else []
        scope.wake(*queue, *ids, *(claim.id for claim in claims))
        return count

    async def retry(
        self,
        job: AsyncJob,
        error: Error | None = None,
        delay: Duration | None = None,
        *,
        pause: PauseScope | None = None,
        tx: Tx = None,
    ) -> bool:
        """Run a job again, see ``job.retry``."""
        text, microseconds = rules.clean_error(error), self._retry_delay(job, delay)
        return await self._settle(job, tx, "retry", microseconds, text, pause=arguments.pause(pause))

    async def fail(self, job: AsyncJob, error: Error | None = None, *, tx: Tx = None) -> bool:
        """Make a job a dead letter, see ``job.fail``."""
        return await self._settle(job, tx, "fail", error=rules.clean_error(error))

    async def release(
        self, job: AsyncJob, *, delay: Duration | None = None, pause: PauseScope | None = None, tx: Tx = None
    ) -> bool:
        """Give a job back, see ``job.release``."""
        microseconds = None if delay is None else units.duration(delay, "delay")
        if pause is not None and microseconds is None:
            raise ValueError(f"pause={pause!r} needs a delay, which says how long")
        return await self._settle(job, tx, "release", microseconds, pause=arguments.pause(pause))

    async def _settle(
        self,
        job: AsyncJob,
        tx: Tx,
        outcome: Outcome,
        delay: int | None = None,
        error: str | None = None,
        result: str | None = None,
        pause: PauseScope | None = None,
    ) -> bool:
        claim = self._claim_of(job)
        scope = self._scope(tx) if tx is not None or in_transaction() else self._alone
        if claim is None:
            if tx is not None:
                raise lease_lost()
            return False
        strict = tx is not None
        # Noted before the call, because the worker may find that the claim is gone before the call returns.
        job._note_end(tx or True, outcome)
        valid = False
        try:
            if outcome == "ack" and result is None:
                (valid,) = await scope.call(scope.queue.ack_many, [claim], strict=strict)
            else:
                settlement = new_tuple(Settlement, (claim, outcome, delay, error, result, pause))
                (valid,) = await scope.call(scope.queue.settle, [settlement], strict=strict)
        finally:
            if not valid:
                job._note_end(None)
        if valid:
            scope.wake(self._address, claim.id)
        return valid

    async def heartbeat(self, job: AsyncJob, extend: Duration | None = None, *, tx: Tx = None) -> bool:
        """Renew a claim, see ``job.heartbeat``."""
        microseconds = None if extend is None else units.positive(extend, "extend")
        claim, scope = self._claim_of(job), self._scope(tx)
        is_renewed = claim is not None and bool(await self._renew(scope, [job], microseconds))
        if not is_renewed and scope.transaction is not None:
            raise lease_lost()
        return is_renewed

    async def heartbeat_batch(self, jobs: Iterable[AsyncJob], extend: Duration | None = None) -> list[AsyncJob]:
        """Renew several claims and return the jobs whose claim is lost. Contract: Q7."""
        microseconds = None if extend is None else units.positive(extend, "extend")
        asked = list(jobs)
        own = [job for job in asked if self._claim_of(job) is not None]
        renewed = await self._renew(self._scope(None), own, microseconds)
        return [job for job in asked if job not in renewed]

    async def _renew(self, scope: Scope, jobs: list[AsyncJob], extend: int | None) -> set[AsyncJob]:
        """Renew claims, store what their jobs have reported, and return the jobs whose claim is valid."""
        progress, renewed = new_progress(jobs), set[AsyncJob]()
        deadlines = await scope.call(scope.queue.heartbeat, [job._claim for job in jobs], extend, progress)
        for job, deadline, text in zip_longest(jobs, deadlines, progress):
            if deadline is not None:
                job._deadline = deadline
                renewed.add(job)
                if text is not None:
                    job._stored_progress = text
                    scope.wake(job.id)
        return renewed

    # -- Control -------------------------------------------------------------------------------------------------------

    async def cancel(self, id: int) -> bool:
        """Delete a pending or running job, and return whether there was one. Contract: Q10."""
        number = arguments.job_id(id)
        was_there = await self._change(self._engine.cancel, number)
        if was_there:
            self._core.notifier.wake(number)
        return was_there

    async def run_now(self, id: int) -> bool:
        """Make a job ready that waits for its time or its retry, and return whether there was one. Contract: Q10."""
        return await self._change(self._engine.run_now, arguments.job_id(id))

    async def pause(self, group: str | None = None, *, reason: str | None = None, until: Instant | None = None) -> bool:
        """Hand out no more jobs of a group, or of the whole queue, and return whether that is new. Contract: L7."""
        end = None if until is None else units.instant(until, "until")
        return await self._change(
            self._engine.pause, validation.optional_name(group, "group"), rules.clean_error(reason, "reason"), end
        )

    async def resume(self, group: str | None = None) -> bool:
        """End a suspension, and return whether there was one. Contract: L7."""
        return await self._change(self._engine.resume, validation.optional_name(group, "group"))

    async def sweep_expired(self) -> int:
        """Make expired jobs dead letters and return how many, then delete what is no longer kept. Contract: Q12."""
        return await self._change(self._engine.sweep)

    async def purge(
        self, state: State | None = None, *, group: str | None = None, where: DeadLetterFilter | None = None
    ) -> int:
        """Delete jobs of one state or group, or all jobs, also running ones, and return how many.

        With ``"dead"``, ``where`` selects dead letters instead of ``group``. Each 1,000 jobs are deleted together, so
        after an error some may be gone: call it again. Contract: Q14, D2.
        """
        selected = arguments.job_filter(state, group) if where is None else causes.job_filter(where)
        if where is not None and (state != "dead" or group is not None):
            raise ValueError(
                'where= selects dead letters: write purge("dead", where=rota.DeadLetterFilter(…)) without group='
            )
        return await self._change(self._engine.purge, selected)

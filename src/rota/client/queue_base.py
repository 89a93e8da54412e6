"""What ``Queue`` and ``AsyncQueue`` share: everything that reads and writes nothing."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from rota.client import arguments
from rota.client.job_base import JobBase
from rota.client.on_demand import OnDemand
from rota.client.payloads import JSON, Published, decode
from rota.client.session import Core
from rota.client.transaction_base import Scope, Tx, refuse_bypass, transaction_scope
from rota.core import rules, units, validation
from rota.core.codecs import Codec, to_text
from rota.core.models import Claim, JobOptions, JobRow, NewBatch, NewJob, OnConflict, Settlement
from rota.core.notifier import queue_address
from rota.core.units import Duration, Instant
from rota.errors import LeaseLost, PayloadError

if TYPE_CHECKING:
    from rota.client import causes as causes
    from rota.client import records as snapshots
else:
    causes = OnDemand("rota.client.causes")
    snapshots = OnDemand("rota.client.records")

J = TypeVar("J", bound=JobBase)
# This creates a named tuple in half the time of a call of its class.
new_tuple = tuple.__new__
# Worker, visibility and lowest priority, as engines take them.
ClaimArguments = tuple[str, int | None, int | None]


class QueueBase(Generic[J]):
    """A handle of a queue."""

    _job_type: type[J]
    _asynchronous: bool

    def __init__(
        self,
        core: Core,
        name: str,
        stamp: JobOptions,
        *,
        unique_for: Duration | None = None,
        codec: Codec | None = None,
        queue_options: dict[str, Any] | None = None,
        keeps_objects: bool = False,
    ) -> None:
        core.check_open()
        self.name = validation.name(name, "queue")
        self._core = core
        self._stamp = stamp
        self._unique_for = None if unique_for is None else units.not_negative(unique_for, "unique_for")
        self._codec = codec or core.codec or JSON
        # A codec for one type of payload says how it carries results, which have other types.
        self._result_codec: Codec = getattr(self._codec, "for_results", self._codec)
        self._keeps_objects = keeps_objects
        self._line_options = queue_options or {}
        self._engine = core.engine.queue(self.name, self._line_options)
        self._address = queue_address(self.name)
        self._alone = Scope(self._engine, core.engine.call_async, core.notifier.wake)
        # The arguments of the last claim, and what they mean. A worker passes the same ones again and again.
        self._last_claim: tuple[Any, Any, Any, str, int | None, int | None] = (self, None, None, "", None, None)

    def _scope(self, tx: Tx) -> Scope:
        if tx is None:
            refuse_bypass(self._core)
            return self._alone
        return transaction_scope(self._core, self._engine, tx, asynchronous=self._asynchronous)

    # -- Arguments -----------------------------------------------------------------------------------------------------

    def _new_job(
        self,
        payload: Any,
        group: str | None = None,
        name: str | None = None,
        delay: Duration | None = None,
        run_at: Instant | None = None,
        priority: int = 0,
        expires: Duration | None = None,
        max_attempts: float | None = None,
        visibility: Duration | None = None,
        backoff: Duration | None = None,
        keep_done: Duration | None = None,
        keep_dead: Duration | None = None,
        unique_key: str | None = None,
        unique_for: Duration | None = None,
        on_conflict: OnConflict = "return",
        headers: Mapping[str, str] | None = None,
    ) -> NewJob:
        stamp = self._stamp
        if not (max_attempts is visibility is backoff is keep_done is keep_dead is None):
            stamp = arguments.stamp(
                stamp,
                visibility=visibility,
                max_attempts=max_attempts,
                backoff=backoff,
                keep_done=keep_done,
                keep_dead=keep_dead,
            )
        return new_tuple(
            NewJob,
            (
                self._stored(payload),
                stamp,
                None if group is None else validation.name(group, "group"),
                None if name is None else validation.name(name, "name"),
                None if delay is None else units.duration(delay, "delay"),
                None if run_at is None else units.instant(run_at, "run_at"),
                0 if type(priority) is int and priority == 0 else units.priority(priority),
                None if expires is None else units.duration(expires, "expires"),
                None if unique_key is None else validation.name(unique_key, "unique_key"),
                self._unique_for if unique_for is None else units.not_negative(unique_for, "unique_for"),
                on_conflict
                if on_conflict == "return"
                else arguments.one_of(on_conflict, "on_conflict", ("return", "replace", "raise")),
                None if headers is None else JSON.encode(validation.headers(headers) or {}),
            ),
        )

    def _new_jobs(self, items: Iterable[Any]) -> list[NewJob]:
        if isinstance(items, str | bytes | Mapping):
            # Its characters or keys would become jobs.
            raise TypeError(f"items must be several payloads or Items, got one {type(items).__name__}: use enqueue()")
        if not isinstance(items, Iterable):
            raise TypeError(f"items must be several payloads or Items, got {items!r:.80}: write a list")
        jobs: list[NewJob] = []
        for index, item in enumerate(items):
            try:
                jobs.append(self._from_item(item) if type(item) is snapshots.JobSpec else self._new_job(item))
            except (TypeError, ValueError, PayloadError) as error:
                error.add_note(f"in items[{index}]")
                raise
        return jobs

    def _from_item(self, item: snapshots.JobSpec) -> NewJob:
        if item.queue not in (None, self.name):
            raise ValueError(f"the item is for queue {item.queue!r}, but was given to queue {self.name!r}")
        return self._new_job(
            item.payload,
            group=item.group,
            name=item.name,
            delay=item.delay,
            run_at=item.run_at,
            priority=item.priority,
            expires=item.expires,
            max_attempts=item.max_attempts,
            visibility=item.visibility,
            backoff=item.backoff,
            keep_done=item.keep_done,
            keep_dead=item.keep_dead,
            unique_key=item.unique_key,
            unique_for=item.unique_for,
            headers=item.headers,
        )

    def _new_batch(self, item: snapshots.JobSpec) -> NewBatch:
        """Return a batch with this callback."""
        if type(item) is not snapshots.JobSpec:
            raise TypeError(f"then must be a rota.JobSpec or a task.item(…), got {item!r:.80}")
        if item.unique_key is not None:
            raise ValueError(
                f"then cannot have a key, because it is enqueued exactly once, got unique_key={item.unique_key!r}"
            )
        queue = self
        if item.queue not in (None, self.name):
            queue = type(self)(self._core, item.queue, rules.DEFAULT_JOB_OPTIONS)
        return NewBatch(queue.name, queue._line_options, queue._from_item(item))

    def _stored(self, payload: Any) -> Any:
        """Return what the engine stores as the payload."""
        if self._keeps_objects:
            return Published(payload) if type(payload) is str else payload
        return to_text(self._codec, payload, self._core.max_payload_bytes)

    def _check_claim(
        self, worker_id: str | None, visibility: Duration | None, min_priority: int | None
    ) -> ClaimArguments:
        checked = (
            self._core.worker_id() if worker_id is None else validation.name(worker_id, "worker_id"),
            None if visibility is None else units.positive(visibility, "visibility"),
            None if min_priority is None else units.priority(min_priority, "min_priority"),
        )
        if worker_id is not None:
            self._last_claim = (worker_id, visibility, min_priority, *checked)
        return checked

    def _claim_of(self, job: J) -> Claim | None:
        """Return the claim, or ``None`` for a job of another store or queue, which this queue cannot settle."""
        queue = check_job(job)._queue
        if queue is self or (queue.name, queue._core.engine.place) == (self.name, self._core.engine.place):
            return job._claim
        return None

    def _claims_and_ids(self, jobs_or_ids: Iterable[J | int]) -> tuple[list[Claim], list[int], bool]:
        """Return different claims, other ids, and whether a job is of another store or queue (Q9)."""
        claims: dict[int, Claim] = {}
        ids: set[int] = set()
        has_foreign = False
        for one in jobs_or_ids:
            if not isinstance(one, JobBase):
                ids.add(arguments.job_id(one))
            # Without the call in the usual case, because batches are large.
            elif (claim := one._claim if one._queue is self else self._claim_of(one)) is not None:
                claims[claim.token] = claim
            else:
                has_foreign = True
        if ids:
            ids -= {claim.id for claim in claims.values()}
        return [*claims.values()], sorted(ids), has_foreign

    def _retry_delay(self, job: J, delay: Duration | None) -> int:
        """Return the given delay, or else the backoff of this attempt (Q7, Q8)."""
        if delay is not None:
            return units.duration(delay, "delay")
        claim = check_job(job)._claim
        return rules.backoff(claim.backoff, claim.attempts, self._core.rng.random())

    def _encode_result(self, result: Any) -> str | None:
        return None if result is None else to_text(self._result_codec, result, self._core.max_payload_bytes)

    # -- Results -------------------------------------------------------------------------------------------------------

    def _job(self, claim: Claim) -> J:
        return self._job_type(claim, decode(self._codec, claim.payload), self)

    def _record(self, row: JobRow) -> snapshots.JobRecord:
        return snapshots.job_record(row, self.name, self._codec, self._result_codec)

    def _claim_now(
        self, worker_id: str, n: int, visibility: int | None, min_priority: int | None
    ) -> Awaitable[list[Claim]]:
        claim = self._engine.claim
        return self._core.engine.claim_async(claim, self._give_back, worker_id, n, visibility, min_priority)

    def _give_back(self, claims: list[Claim]) -> None:
        """Release jobs whose claim was cancelled, so that they are claimable at once."""
        if claims:
            self._engine.settle([Settlement(claim, "release") for claim in claims])
            self._alone.wake(self._address)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"


def check_job(job: J) -> J:
    """Return the job. Raises ``TypeError`` for anything else, such as an id."""
    if not isinstance(job, JobBase):
        raise TypeError(f"job must be a job that this queue handed out, got {job!r}")
    return job


def lease_lost() -> LeaseLost:
    """Return the error for a claim in a transaction that is not valid (X3)."""
    return LeaseLost(
        "a claim is not valid in this queue, so nothing was changed: roll back, another worker has the job"
    )

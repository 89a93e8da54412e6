"""The queues of a worker, and the jobs that it has claimed from them."""

from __future__ import annotations

import threading
import time
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import zip_longest
from operator import attrgetter
from traceback import clear_frames
from typing import TYPE_CHECKING, Any

def new_progress(jobs): return [job.unsaved_progress for job in jobs]
from rota.core import models, rules, tracebacks, units
from rota.core.clock import monotonic
from rota.core.notifier import Address, ThreadWaiter, queue_address
from rota.core.units import MICROSECONDS
from rota.errors import PayloadError, RotaError
from rota.tasks.arguments import PayloadMismatch
from rota.tasks.outcomes import Fail, Retry
from rota.worker import plan
from rota.worker.failures import ProcessError, advise_on_unknown_name, error_text, only_error
from rota.worker.handlers import Handler, QueueHandlers
from rota.worker.handles import WorkerAsyncJob, WorkerJob, queue_forms
from rota.worker.health import DURATION_BOUNDS, Counters, QueueHealth
from rota.worker.logs import (
    DEBUG,
    WARNING,
    as_text,
    describe_type,
    error_type,
    harmless,
    job_fields,
    log,
    log_dropped_result,
    logger,
)
from rota.worker.plan import EndedBy, Settlement

if TYPE_CHECKING:
    from rota.client._sync.store import Store
    from rota.worker.runners import Runner

# How many dead jobs are read at once.
_PAGE = 100
# A job with an unknown name is given back at most every 60 seconds. The first times it may have met a worker with older
# code, while another one has its task.
_UNKNOWN_AFTER, _UNKNOWN_FOR = 2, 120.0
# Batches are large, so these are called without a function in Python.
_get_group, _get_outcome = attrgetter("group"), attrgetter("settlement.outcome")
_get_kind = attrgetter("handler.name", "settlement.outcome")


class Delivery:
    """One claimed job in the worker, from its claim until its outcome is recorded."""

    __slots__ = (
        "claim",
        "claimed_at",
        "ended_by",
        "handler",
        "is_renewed",
        "job",
        "queue",
        "runs_in",
        "seconds",
        "settlement",
        "started_at",
    )

    def __init__(self, queue: WorkedQueue, handler: Handler, job: Any, claimed_at: float) -> None:
        self.queue = queue
        self.handler = handler
        self.job = job
        """What the handler gets."""
        self.claim: models.Claim = job.claim
        self.claimed_at = claimed_at
        """When the claim was made or last renewed, on the monotonic clock, which was read before the call."""
        self.started_at = 0.0
        self.seconds: float | None = None
        """How long the handler took, after its end."""
        self.ended_by: EndedBy | None = None
        self.is_renewed = True
        """Whether the worker renews the claim. If not, the claim lapses and the job is handed out again."""
        self.settlement: Settlement | None = plan.ACK
        """What to record. ``None``: nothing, because the claim is not the worker's any more."""
        self.runs_in: Any = None
        """The task of an async handler."""

    def copy(self) -> Delivery:
        """Return the same claim, to end it although the handler runs on and will choose a settlement for this one."""
        return Delivery(self.queue, self.handler, self.job, self.claimed_at)

    def end(self, result: Any, error: BaseException | None) -> None:
        """Choose the settlement after the handler has returned or raised, and count and log its end."""
        queue = self.queue
        # ``count_ended`` adds it up for many jobs at once, because a lock for each job would take longer than the rest.
        self.seconds = monotonic() - self.started_at if self.started_at else 0.0
        queue.finished += 1
        if error is None and result is None and self.ended_by is None and self.job.ended_in is None:
            return
        if isinstance(error, MemoryError):
            # The frames of the handler hold what has filled the memory.
            clear_frames(error.__traceback__)
        error = None if error is None else only_error(error)
        try:
            is_final = error is not None and self.handler.is_final(error)
            chosen = plan.settlement(result, error, self.ended_by, self.handler.timeout, is_final=is_final)
        except Exception as failure:
            # Without a settlement, the worker would renew the claim for ever.
            error, chosen = failure, plan.Settlement("retry", error_text(failure))
        self.settlement = chosen
        if self.job.has_ended():
            # An error after that is only logged.
            self.settlement = None
            queue.count_own_end(self)
        elif self.settlement is not None and self.settlement.outcome == "retry" and self.settlement.delay is None:
            # Chosen here and not when it is recorded, so that the log can say when the next attempt is.
            backoff = rules.backoff(self.claim.backoff, self.claim.attempts, self.queue.core.rng.random())
            self.settlement = self.settlement._replace(delay=units.seconds(backoff))
        if self.ended_by == "timeout":
            with queue.lock:
                queue.counters.timed_out += 1
        elif self.ended_by in ("lost", "left"):
            log(WARNING, "handler_given_up", reason=self.ended_by, **job_fields(self))
        if chosen is not None and chosen.outcome in ("retry", "fail"):
            self._log_failure(error)

    @harmless()
    def _log_failure(self, error: BaseException | None) -> None:
        """Log the error with its traceback, and what becomes of the job."""
        fields = job_fields(self)
        see = self.queue.core.command("show", self.claim.id)
        # Only the last event about this attempt names the command.
        next_try, advice = None, dict[str, str | None]()
        if self.settlement is not None and not self.is_dead:
            next_try, advice = as_text(time.time() + (self.settlement.delay or 0)), {"see": see}
        summary = None
        if isinstance(error, Retry | Fail):
            # It only chooses the outcome, so its cause is the error.
            reason = f": {error.reason}" if error.reason else ""
            summary, error = f"{type(error).__name__}{reason}", error.__cause__
        if error is not None:
            summary = error.summary if isinstance(error, ProcessError) else type(error).__name__
            if summary == PayloadMismatch.__name__:
                # Its text quotes the payload. ``rota show`` prints it.
                error = None
        if self.ended_by == "timeout":
            log(WARNING, "handler_timed_out", **fields, next_try=next_try, **advice)
        else:
            log(WARNING, "handler_failed", error, **fields, error=summary, next_try=next_try, **advice)
        if self.is_dead:
            log(WARNING, "job_dead", **fields, see=see)

    @property
    def is_dead(self) -> bool:
        """Whether the settlement makes the job a dead letter."""
        outcome = self.settlement and self.settlement.outcome
        return outcome == "fail" or (outcome == "retry" and self.is_last_attempt)

    @property
    def is_last_attempt(self) -> bool:
        """Whether a retry makes the job a dead letter."""
        return self.claim.attempts == self.claim.max_attempts


class WorkedQueue:
    """A queue that a worker works on.

    Several threads change the sets and numbers here. Each of these steps is atomic.
    """

    def __init__(self, handlers: QueueHandlers, store: Store, worker_id: str) -> None:
        self.handlers = handlers
        self.name = handlers.name
        self.core = store.session
        self.concurrency = handlers.concurrency
        self.places = {handler.runs for handler in handlers.all}
        """Where the handlers run that its jobs have needed so far."""
        self.visibility = units.seconds(handlers.visibility)
        self.live: set[Delivery] = set()
        """Claimed jobs whose handler has not ended."""
        self.unrecorded: set[Delivery] = set()
        """Jobs that have ended, but whose outcome is not recorded."""
        self.ended: deque[Delivery] = deque()
        """Those of them that the recorder has not looked at."""
        self.finished = 0
        """How many handlers have ended, about. It only decides how many jobs are claimed ahead."""
        self.idle_since = monotonic()
        self._unknown: dict[str | None, float] = {}
        """Names for which there is no handler, and when the last of their jobs was given back."""
        self.has_running_limit = False
        """Whether the end of any job can make another one claimable (R3)."""
        self.counters = Counters()
        self.lock = threading.Lock()
        """Guards the counters."""
        self.runners: dict[str, Runner] = {}
        """By where the handlers run."""
        self.waiter = ThreadWaiter(queue_address(self.name))
        # Set while the claimer waits until no more than ``refill_at`` jobs are live.
        self.is_hungry = False
        self.refill_at = 0
        self.has_room = threading.Event()
        self.look_at: Callable[[float], None] | None = None
        """Tells the renewer when to look at the jobs, if there is one."""
        self.has_progress = False
        """Whether a job has reported progress."""
        self.progress_stored_at = 0.0
        self._worker_id = worker_id
        self.store = store
        self._is_configured = not handlers.queue_options
        self._queue = store.queue(self.name, **handlers.first_options)
        self._engine = self._queue._engine
        self._makers = {handler: self._job_maker(store, handler) for handler in handlers.all}

    def _job_maker(self, store: Store, handler: Handler) -> Any:
        """Return a function that makes the job that the handler takes, with a payload that its codec has decoded."""
        queue = queue_forms(store, self.name, handler.codec, handler.task)[handler.runs == "loop"]
        queue._job_type = WorkerAsyncJob if handler.runs == "loop" else WorkerJob
        queue.store_progress_soon = self.store_progress_soon
        return lambda claim: queue._job_type(queue, claim)

    def claim(self, n: int) -> list[Delivery]:
        """Claim up to ``n`` jobs. Those that cannot be handled have their settlement already."""
        handlers = self.handlers
        if not self._is_configured:
            self._configure(handlers.queue_options)
            self._is_configured = True
        now = monotonic()
        claims = self._engine.claim(self._worker_id, n, handlers.visibility, handlers.min_priority).claims
        if (only := handlers.only) is not None:
            make = self._makers[only]
            deliveries = [Delivery(self, only, make(claim), now) for claim in claims]
        else:
            tasks, makers = handlers.tasks, self._makers
            deliveries = [
                self._find_other_handler(claim, now)
                if (task := tasks.get(claim.name)) is None
                else Delivery(self, task, makers[task](claim), now)
                for claim in claims
            ]
        for delivery in deliveries:
            payload = delivery.job.payload
            if isinstance(payload, PayloadError) and delivery.settlement is plan.ACK:
                delivery.settlement = plan.settle_unreadable(payload)
                log(WARNING, "unreadable_payload", error=error_type(payload), **job_fields(delivery))
        self.counters.claimed += len(deliveries)
        return deliveries

    def _configure(self, declared: dict[str, Any]) -> None:
        """Store the options of the line that the app declares, and log which other ones they replace (L9)."""
        stored = self._engine.explain_input(None, None).options._asdict()
        changed = {name: value for name, value in declared.items() if value != stored[name]}
        if changed:
            self.store.configure(self.name, **changed)
        for name, value in changed.items():
            # Another value than the default may have been set while workers ran.
            if stored[name] != models.QueueOptions._field_defaults[name]:
                log(WARNING, "queue_option_changed", queue=self.name, option=name, before=stored[name], now=value)

    def _find_other_handler(self, claim: models.Claim, now: float) -> Delivery:
        handler = self.handlers.find_other(claim.name)
        known = handler or self.handlers.all[0]
        if known not in self._makers:
            # A task that belongs to another queue now.
            self._makers[known] = self._job_maker(self.store, known)
            self.places.add(known.runs)
        delivery = Delivery(self, known, self._makers[known](claim), now)
        if handler is None:
            delivery.settlement = plan.settle_unknown(claim.releases, self.core.rng.random())
            if claim.releases >= _UNKNOWN_AFTER:
                self._unknown[claim.name] = now
            delay = round(delivery.settlement.delay or 0, 1)
            log(WARNING, "unknown_name", delay=delay, see=advise_on_unknown_name(), **job_fields(delivery))
        return delivery

    def find_unknown(self) -> list[str | None]:
        """Return the names of jobs for which this worker, and probably every other one, has lately had no handler."""
        for name, seen_at in list(self._unknown.items()):
            if monotonic() - seen_at > _UNKNOWN_FOR:
                self._unknown.pop(name, None)
        return list(self._unknown)

    def give(self, deliveries: Sequence[Delivery]) -> None:
        """Pass claimed jobs to their handlers."""
        self.live.update(deliveries)
        if len(self.places) == 1:
            (place,) = self.places
            self.runners[place].give(deliveries)
            return
        for place in self.places:
            self.runners[place].give([delivery for delivery in deliveries if delivery.handler.runs == place])

    def end(self, delivery: Delivery, ended_by: EndedBy) -> None:
        """End a handler, or tell it that its claim is lost, or drop a job that still waits for a free slot."""
        self.runners[delivery.handler.runs].end(delivery, ended_by)

    def feed(self) -> None:
        """Let the claimer continue if it waits and enough jobs have ended."""
        if self.is_hungry and len(self.live) <= self.refill_at:
            self.is_hungry = False
            self.has_room.set()

    def settle(self, deliveries: Sequence[Delivery]) -> list[bool]:
        """Record the outcomes in one call, and return which of the claims were valid."""
        if self.has_progress:
            # Otherwise, what a job has reported in its last second would be lost.
            unstored = [delivery for delivery in deliveries if delivery.job.unsaved_progress is not None]
            if unstored:
                self.renew(unstored)
        acked = [delivery.claim for delivery in deliveries if delivery.settlement is plan.ACK]
        only_acks = len(acked) == len(deliveries)
        if only_acks:
            valid = self._engine.settle([models.Settlement(claim, "ack") for claim in acked])
        else:
            valid = self._engine.settle([self._settlement(delivery) for delivery in deliveries])
        woken: list[Address] = [delivery.claim.id for delivery in deliveries]
        # The end of a job without a group makes no other one claimable.
        if not only_acks or any(map(_get_group, acked)):
            woken.append(self.waiter.address)
        elif self.has_running_limit:
            self.waiter.wake()
        self.core.notifier.wake(*woken)
        return valid

    def _settlement(self, delivery: Delivery) -> models.Settlement:
        claim, settlement = delivery.claim, delivery.settlement
        assert settlement is not None
        outcome, error, delay, result, pause = settlement
        microseconds, text = None if delay is None else round(delay * MICROSECONDS), None
        if result is not None:
            try:
                text = delivery.job._queue.context.encode_result(result)
            except Exception as failure:
                # A codec may raise anything.
                delivery.settlement = plan.ACK
                log_dropped_result(delivery, error_type(failure), describe_type(result))
        return models.Settlement(claim, outcome, microseconds, tracebacks.clean_error(error), text, pause)

    def count_ended(self, deliveries: Sequence[Delivery]) -> None:
        """Note how long the handlers of these jobs took, if they have ended."""
        tasks, durations = self.counters.tasks, self.counters.durations
        with self.lock:
            for delivery in deliveries:
                seconds = delivery.seconds
                if seconds is not None:
                    tasks[delivery.handler.name].seconds += seconds
                    durations[bisect_left(DURATION_BOUNDS, seconds)] += 1

    def count(self, deliveries: Sequence[Delivery], valid: Sequence[bool], *, is_unknown: bool = False) -> None:
        """Note that outcomes are recorded. ``is_unknown``: if a claim is gone, an earlier call has recorded it."""
        counts, lost = Counter(map(_get_kind, deliveries)), 0
        if logger.isEnabledFor(DEBUG) or not all(valid):
            for delivery, is_valid in zip(deliveries, valid, strict=True):
                outcome = _get_outcome(delivery)
                if is_valid or is_unknown:
                    log(DEBUG, "outcome_recorded", outcome=outcome, **job_fields(delivery))
                    continue
                counts[_get_kind(delivery)] -= 1
                if delivery.job.ended_in is None:
                    lost += 1
                    log(WARNING, "claim_lost", outcome=outcome, **job_fields(delivery))
                else:
                    self.count_own_end(delivery)
        dead: list[Delivery] = []
        if any(outcome in ("retry", "fail") for _, outcome in counts):
            settled = zip(deliveries, valid, strict=True)
            dead = [delivery for delivery, is_valid in settled if (is_valid or is_unknown) and delivery.is_dead]
        tasks = self.counters.tasks
        with self.lock:
            for (name, outcome), count in counts.items():
                tasks[name].outcomes[outcome] += count
            for delivery in dead:
                tasks[delivery.handler.name].died += _get_outcome(delivery) == "retry"
            self.counters.lost += lost
        # Last, so that all outcomes are counted when none is left.
        self.unrecorded.difference_update(deliveries)
        self._log_suspensions([job_fields(delivery) for delivery in dead])

    def count_own_end(self, delivery: Delivery) -> None:
        """Count a job that its handler has ended."""
        task, outcome = self.counters.tasks[delivery.handler.name], delivery.job.ended_as
        with self.lock:
            task.outcomes[outcome] += 1
            task.died += outcome == "retry" and delivery.is_last_attempt

    def _log_suspensions(self, dead: Sequence[dict[str, Any]]) -> None:
        """Log which groups are paused because one of these jobs is dead (L6)."""
        grouped = [fields for fields in dead if fields["group"] is not None]
        # The option may have been stored by another program. The jobs are settled, so a failing store is no problem.
        with suppress(RotaError):
            if grouped and self._engine.explain_input(None, None).options.on_dead == "pause":
                for fields in grouped:
                    see = self.core.command("redrive", self.name, fields["job_id"], "--resume")
                    log(WARNING, "group_paused", **fields, see=see)

    def note_deaths(self, since: int, until: int) -> None:
        """Log and count the jobs that died in this time because their last claim lapsed.

        If a job has died in another way, its worker has done so.
        """
        selected = models.JobFilter("dead", reason=rules.MAX_ATTEMPTS, since=since, until=until)
        after: int | None = None
        while page := self._engine.jobs(selected, _PAGE, after):
            after = page[-1].id
            for job in page:
                if not rules.has_failed_at(job.failures, job.finished_at):
                    fields = {"job_id": job.id, "job_name": job.name, "group": job.group, "attempts": job.attempts}
                    see = self.core.command("show", job.id)
                    log(WARNING, "job_dead", queue=self.name, **fields, see=see)
                    self._log_suspensions([{"queue": self.name, **fields}])
                    with self.lock:
                        self.counters.tasks[job.name].lapsed += 1

    def renew(self, deliveries: Sequence[Delivery]) -> list[bool]:
        """Renew claims, and return which of them are still valid.

        If an open transaction has locked a job, its claim is valid, but keeps its deadline.
        """
        now = monotonic()
        progress = new_progress(delivery.job for delivery in deliveries)
        if progress:
            self.progress_stored_at = now
        deadlines = self._engine.heartbeat([delivery.claim for delivery in deliveries], None, progress)
        for delivery, deadline, text in zip_longest(deliveries, deadlines, progress):
            if deadline not in (None, getattr(delivery.job, "_deadline", delivery.claim.claim_expires_at)):
                delivery.job.deadline = deadline
                delivery.claimed_at = now
                if text is not None:
                    delivery.job._saved_progress = text
                    self.core.notifier.wake(delivery.claim.id)
        return [deadline is not None for deadline in deadlines]

    def store_progress_soon(self) -> None:
        """Let the renewer store what a job has reported, but not more than about once a second."""
        self.has_progress = True
        if self.look_at is not None:
            self.look_at(self.progress_stored_at + plan.PROGRESS_PAUSE)

    def sweep(self) -> None:
        """Make expired jobs dead letters, and delete what is no longer kept."""
        expired = self._queue.sweep_expired()
        if expired:
            log(WARNING, "jobs_expired", queue=self.name, count=expired, see=self.core.command("dead", self.name))

    def next_due(self, elapsed: int) -> models.NextDue:
        """Return when a claim that found nothing, and began so many microseconds ago, may find a job."""
        next_due = self._engine.next_due(elapsed)
        self.has_running_limit = next_due.has_running_limit
        return next_due

    def tallies(self) -> dict[str | None, models.NewMetric]:
        """Return what has become of the jobs of each task since the run began."""
        with self.lock:
            return {
                name: models.NewMetric(
                    queue=self.name,
                    name=name,
                    done=task.outcomes["ack"],
                    failed=task.outcomes["fail"] + task.died + task.lapsed,
                    retried=task.outcomes["retry"] - task.died,
                    duration=round(task.seconds * MICROSECONDS),
                )
                for name, task in self.counters.tasks.items()
            }

    def health(self) -> QueueHealth:
        """Return the numbers of this moment."""
        counters, now = self.counters, monotonic()
        live = list(self.live)
        started = [delivery.started_at for delivery in live if delivery.started_at]
        return QueueHealth(
            name=self.name,
            concurrency=self.concurrency,
            running=len(started),
            overdue=sum(delivery.ended_by == "overdue" for delivery in live),
            waiting=len(live) - len(started),
            longest_running=now - min(started, default=now),
            claimed=counters.claimed,
            acked=counters.count("ack"),
            retried=counters.count("retry"),
            failed=counters.count("fail"),
            released=counters.count("release"),
            lost=counters.lost,
            timed_out=counters.timed_out,
            handler_seconds=sum(task.seconds for task in list(counters.tasks.values())),
            durations=tuple(counters.durations),
        )

"""The state of one attempt at a job."""

from __future__ import annotations

from contextvars import Context
from typing import Literal

from rota.core.clock import monotonic
from rota.core.models import Outcome
from rota.errors import EngineUnavailable, OutcomeUnknown
from rota.worker.handlers import Handler
from rota.worker.jobs import TrackedJob
from rota.worker.verdict import Decision, decide_timeout, is_fatal

Interruption = Literal["timeout", "lease_lost", "shutdown"]


class Execution:
    """One attempt at a job, from its claim to its settlement. Times are monotonic."""

    decision: Decision
    """How the worker intends to settle the job. Set by `finish`."""

    def __init__(self, queue: str, handler: Handler, job: TrackedJob, context: Context, claimed_at: float) -> None:
        self.queue = queue
        self.handler = handler
        self.job = job
        self.claim = job.claim
        self.context = context
        """The job's private context variables, so that nothing leaks from one job to the next."""
        self.claimed_at = claimed_at
        self.renewed_at = claimed_at
        self.partition: int | None = None
        """Set if the job's partition can fail separately from the rest of its queue."""
        self.started_at: float | None = None
        self.duration: float | None = None
        """Seconds that the handler ran. `None` if it has not finished, or never started."""
        self.interruption: Interruption | None = None
        self.outcome: Outcome | None = None
        """What was stored. Remains `None` if the lease was lost."""

    @property
    def is_dead(self) -> bool:
        """Whether the stored outcome dead-lettered the job."""
        return is_fatal(self.outcome, self.claim)

    def is_stranded_by(self, error: object) -> bool:
        """Return whether an error may mean that only this job's shard is down."""
        return self.partition is not None and isinstance(error, EngineUnavailable | OutcomeUnknown)

    def stop_timer(self) -> None:
        """Fix the duration. From here on, the job can no longer time out."""
        if self.started_at is not None and self.duration is None:
            self.duration = monotonic() - self.started_at

    def finish(self, decision: Decision) -> None:
        """Record the handler's decision, unless an interruption overrides it."""
        self.stop_timer()
        self.claim = self.job.claim  # A checkpoint resets `attempts`.
        if self.interruption == "timeout":
            # An abandoned thread has made no decision, and a child's run is in another process.
            may_miss_request = (self.job.workflow or decision).may_miss_request
            decision = decide_timeout(self.handler.timeout, decision.exception)
            decision.may_miss_request = may_miss_request
        elif self.interruption == "shutdown" and decision.outcome != "ack":
            decision = Decision("release")
        self.decision = decision

"""A job's state as the CLI and the dashboard display it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, NamedTuple

from rota.records import JobRecord, Step
from rota.utils import tracebacks

Tone = Literal["neutral", "info", "success", "warning", "danger"]


class Status(NamedTuple):
    """A status badge, with an optional explanation and the time that it refers to."""

    label: str
    tone: Tone
    detail: str | None = None
    at: float | None = None


def job_status(job: JobRecord, now: float, is_celery: bool = False, steps: Sequence[Step] = ()) -> Status:
    """Summarize a job without further queries. Given its `steps`, tell a waiting workflow from a scheduled job."""
    if job.state == "done" and is_celery:
        return Status("Done", "neutral", "Acknowledged by Celery", job.done_at)
    if job.state == "done":
        return Status("Done", "success", at=job.done_at)
    if job.state == "dead":
        detail = tracebacks.error_line(job.last_error or job.reason or "")
        return Status("Dead", "danger", f"Worker lost: {job.reason}" if job.worker_lost else detail, job.died_at)
    if job.state == "processing":
        if job.claim_expires_at is not None and job.claim_expires_at < now:
            return Status("Lease expired", "warning", job.worker_id, job.claim_expires_at)
        return Status("Running", "info", job.worker_id, job.claimed_at)
    if job.attempts:
        return Status("Retrying", "warning", tracebacks.error_line(job.last_error or ""), job.run_at)
    if job.run_at > max(now, job.enqueued_at):
        if any(step.state == "waiting" or step.until is not None for step in steps):
            return Status("Waiting", "info", at=job.run_at)
        return Status("Scheduled", "neutral", at=job.run_at)
    # Not "Ready", because its group or a limit may be blocking it.
    return Status("Pending", "neutral", at=max(job.run_at, job.enqueued_at))

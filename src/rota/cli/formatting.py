"""Short descriptions of jobs and queues, shared by several commands."""

from __future__ import annotations

import json
from collections.abc import Sequence

from rota.admin.status import job_status
from rota.cli.output import Colored, Row, json_default
from rota.client.conversions import count_old_failures
from rota.records import Group, JobRecord, QueueStats, Step
from rota.serialization.envelopes import read_message
from rota.utils import tracebacks
from rota.utils.formatting import format_relative, format_time, without_internals

WORKER_LOST = "its worker was lost (it crashed, was killed or stalled)"

_TONE_COLORS = {"info": "cyan", "success": "green", "danger": "red", "warning": "yellow"}


def format_state(job: JobRecord, now: float, steps: Sequence[Step] = ()) -> Colored:
    """Return a job's displayed state."""
    status = job_status(job, now, read_message(job.payload) is not None, steps)
    return Colored(status.label.lower(), _TONE_COLORS.get(status.tone))


def format_attempts(job: JobRecord) -> str:
    """Return the used and allowed attempts, such as `2/3`."""
    return str(job.attempts) if job.max_attempts is None else f"{job.attempts}/{job.max_attempts}"


def format_error(job: JobRecord) -> str:
    """Summarize a job's last error in one line."""
    summary = tracebacks.error_line(job.last_error or job.reason or "")
    if job.worker_lost:
        return f"worker lost ({summary})"
    if summary and job.state != "dead" and 0 < count_old_failures(job) == len(job.failures):
        # A workflow's attempts also start over at each checkpoint.
        return f"earlier: {summary}" if job.releases else f"redriven after {summary}"
    return summary


def payload_columns(job: JobRecord) -> Row:
    """Return the table cells that describe a job's payload."""
    if message := read_message(job.payload):
        return {"celery id": message.id, "payload": message.arguments}
    return {"celery id": None, "payload": format_payload(job.payload)}


def format_payload(payload: object) -> str:
    """Return a payload as compact JSON, or the reason why it cannot be decoded."""
    if isinstance(payload, Exception):
        return f"<{payload}>"
    return json.dumps(without_internals(payload), ensure_ascii=False, separators=(",", ":"), default=json_default)


def format_timestamp(instant: float | None, now: float) -> str | None:
    """Return a POSIX time as `2026-03-01 14:05:09 UTC (3m ago)`."""
    return None if instant is None else f"{format_time(instant)} UTC ({format_relative(instant, now)})"


def format_blocker(subject: QueueStats | Group, now: float) -> str:
    """Describe the pause or limit that blocks a queue or group, if any."""
    text = subject.reason or ""
    if subject.paused:
        label = "store paused" if isinstance(subject, QueueStats) and subject.paused_by == "store" else "paused"
        text = f"{label}: {text}" if text else label
    if subject.until is not None:
        text += f" ({'resumes' if subject.paused else 'next job'} {format_relative(subject.until, now)})"
    return text

"""Why a job does not run, in words, as pure functions. Contract: Q14, R3."""

from __future__ import annotations

from collections.abc import Iterable

from rota.core import rules
from rota.core.models import ExplainInput, ExplanationRow, JobRow, LimitRow, QueueOptions


def explain(explain_input: ExplainInput) -> ExplanationRow:
    """Return why a job, or the next job of a group, does not run."""
    job = explain_input.job
    if job is None:
        return _explain_suspension(explain_input) or ExplanationRow(False, rules.NO_SUCH_JOB)
    return (
        _explain_state(job, explain_input.now)
        or _explain_suspension(explain_input)
        or _explain_delay(job, explain_input.now)
        or _explain_group(explain_input)
        or explain_limits(explain_input.limits, explain_input.now)
        or _explain_waiting(job)
    )


def _explain_state(job: JobRow, now: int) -> ExplanationRow | None:
    if job.state == "done":
        return ExplanationRow(False, "it is done", since=job.finished_at)
    if job.state == "dead":
        return ExplanationRow(
            False,
            f"it is a dead letter: {job.reason}",
            since=job.finished_at,
            advice=f"run it again with redrive([{job.id}])",
        )
    if rules.is_expired(job.expires_at, now):
        return ExplanationRow(
            False, "it has expired", since=job.expires_at, advice="enqueue it again with a later expiry"
        )
    if job.state != "processing" or job.claim_expires_at is None:
        return None
    if not rules.is_lease_expired(job.claim_expires_at, now):
        return ExplanationRow(
            False, f"{job.worker_id} is working on it", since=job.claimed_at, until=job.claim_expires_at
        )
    if rules.is_exhausted(job.attempts, job.max_attempts):
        reason = f"its claim has lapsed and was attempt {job.attempts} of {job.max_attempts}"
        return ExplanationRow(
            False, reason, since=job.claim_expires_at, advice="the next claim in this queue makes it a dead letter"
        )
    return None


def _explain_suspension(explain_input: ExplainInput) -> ExplanationRow | None:
    group = explain_input.job and explain_input.job.group
    for name, call, suspension in (
        ("the queue", "resume()", explain_input.queue_suspension),
        ("its group", f"resume({group!r})" if group else "resume(group)", explain_input.group_suspension),
    ):
        if suspension is not None:
            reason = f"{name} is paused" + (f": {suspension.reason}" if suspension.reason else "")
            advice = f"end the suspension with {call}"
            culprit = explain_input.culprit
            if suspension is not explain_input.group_suspension or culprit is None or culprit.state != "dead":
                return ExplanationRow(False, reason, since=suspension.since, until=suspension.until, advice=advice)
            advice = f"run the dead job again with redrive([{culprit.id}]), unless it may be left out, then {advice}"
            return ExplanationRow(False, reason, suspension.since, suspension.until, (culprit.id,), advice)
    return None


def _explain_delay(job: JobRow, now: int) -> ExplanationRow | None:
    if job.state == "pending" and job.run_at > now:
        reason = "it waits for its next attempt" if job.attempts else "it is delayed"
        advice = f"start it at once with run_now({job.id})"
        if job.releases and job.name and not job.attempts:
            reason = f"workers have given it back {job.releases} times"
            advice = f"start the workers again if the task {job.name!r} is new, or name its module in App(modules=…)"
        return ExplanationRow(False, reason, since=job.enqueued_at, until=job.run_at, advice=advice)
    return None


def _explain_group(explain_input: ExplainInput) -> ExplanationRow | None:
    running, limit, ahead = explain_input.running, explain_input.options.max_running_per_group, explain_input.ahead
    held_back = explain_group_limits(explain_input.options, len(running), explain_input.group_starts_at)
    if limit is not None and len(running) >= limit and held_back is not None:
        since = max(job.claimed_at or 0 for job in running)
        return held_back._replace(since=since, jobs=tuple(job.id for job in running))
    if ahead is not None:
        until = ahead.run_at if ahead.run_at > explain_input.now else None
        return ExplanationRow(False, f"job {ahead.id} of its group comes first", until=until, jobs=(ahead.id,))
    return held_back


def _explain_waiting(job: JobRow) -> ExplanationRow:
    """Nothing holds the job back."""
    advice = "start a worker for this queue, or wait until its workers have done the jobs before it"
    if job.claim_expires_at is not None:
        reason = f"the claim of {job.worker_id} has lapsed, and no worker has claimed the job since"
        # No engine shows the locks of open transactions (X2).
        advice += "; if it stays so, a transaction that was not ended may have locked it"
        return ExplanationRow(True, reason, since=job.claim_expires_at, advice=advice)
    return ExplanationRow(True, "no worker has claimed it yet", since=max(job.run_at, job.enqueued_at), advice=advice)


def explain_group_limits(options: QueueOptions, running: int, starts_at: int | None) -> ExplanationRow | None:
    """Return which limit holds back a group, or ``None``. ``starts_at``: its rate allows nothing until then."""
    limit = options.max_running_per_group
    if limit is not None and running >= limit:
        return ExplanationRow(False, f"its group already runs {running} of {limit} jobs")
    if starts_at is not None:
        return ExplanationRow(False, f"the rate of its group is {options.rate_per_group}", until=starts_at)
    return None


def explain_limits(limits: Iterable[LimitRow], now: int) -> ExplanationRow | None:
    """Return which limit holds back a queue and until when, or ``None`` (R3)."""
    early: list[tuple[int, str]] = []
    for limit in limits:
        whose = "the queue" if limit.name is None else f"the limit {limit.name!r}"
        if limit.max_running is not None and limit.running >= limit.max_running:
            return ExplanationRow(False, f"{whose} allows {limit.max_running} running jobs, and {limit.running} run")
        if limit.next_start_at is not None and limit.next_start_at > now:
            early.append((limit.next_start_at, f"the rate of {whose} is {limit.rate}"))
    if not early:
        return None
    until, reason = max(early)
    return ExplanationRow(False, reason, until=until)

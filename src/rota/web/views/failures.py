"""Failed jobs grouped by error, and the guided redrive of a group."""

from __future__ import annotations

from collections import Counter
from functools import partial

from starlette.exceptions import HTTPException

from rota import AsyncStore, DeadLetterFilter
from rota.admin._async.audit import find_removals
from rota.admin._async.workers import has_worker
from rota.admin.status import Status, job_status, missing_status
from rota.client.options import ALL, given
from rota.web.actions.base import Link, origin
from rota.web.actions.jobs import DEFAULT_RATE, MAX_JOBS
from rota.web.actions.jobs import redrive as redrive_form
from rota.web.context import PAGE_SIZE, Context, Page
from rota.web.error_groups import ErrorReport, load_errors
from rota.web.forms import Form

_SAMPLE_SIZE = 10


async def failure_list(context: Context) -> Page:
    """List the errors of retrying and dead jobs, most frequent first."""
    store, queue = context.store, context.name("queue")
    where = DeadLetterFilter(**given(error=context.error_text, since=context.failed_since))
    load = partial(_load_reports, store, queue, where)
    is_cacheable = queue is None and where.error is ALL
    retrying, dead = await (context.cached(("failures", context.text("since")), load) if is_cacheable else load())
    values = {
        "retrying": retrying,
        "dead": dead,
        "queues": await store.queues(),
        "is_filtered": queue is not None or where != DeadLetterFilter(),
        "can_change": context.filters_only_by("queue", "error", "since"),
        "allowed": await context.allowed("redrive", "purge", "run-now"),
    }
    return Page("failures.html", "Failures", values, auto_refresh=where.error is ALL)


async def _load_reports(
    store: AsyncStore, queue: str | None, where: DeadLetterFilter
) -> tuple[ErrorReport, ErrorReport]:
    """Return the errors of retrying jobs, and those of dead jobs."""
    if queue is None:
        overview = await store.overview()
        # A retry that is running only shows in the metrics.
        retried = {point.queue for point in await store.metrics(minutes=120, resolution="hour") if point.retried}
        with_retries = [
            summary.name for summary in overview if summary.retrying or (summary.running and summary.name in retried)
        ]
        with_dead = [summary.name for summary in overview if summary.has_dead]
    else:
        with_retries = with_dead = [queue]
    return (
        await load_errors(store, with_retries, where, retrying=True, limit=PAGE_SIZE),
        await load_errors(store, with_dead, where, limit=PAGE_SIZE),
    )


async def redrive(context: Context) -> Page:
    """Retry an error group in three steps: a dry run, a sample, and then the rest at a limited rate."""
    queue, cause = context.store.queue(context.required_name("queue")), context.text("cause")
    if cause is None:
        raise HTTPException(400, "Invalid URL: cause is required.")
    # A refresh keeps the cut-off, so that the count cannot grow under the user's pointer.
    as_of = context.text("as_of") or repr(context.now)
    fields = {"queue": queue.name, "cause": cause, "error": context.error_text, "since": context.text("since")}
    try:
        form = redrive_form(context, Form((name, value or "") for name, value in {**fields, "as_of": as_of}.items()))
    except ValueError as error:
        raise HTTPException(400, f"Invalid URL: {error}.") from None
    # The sample comes first: if one of its jobs died after the group was read, the page would contradict itself.
    sample = {id: await queue.get_job(id) for id in context.integers("sample")[:_SAMPLE_SIZE]}
    jobs = [job for job in sample.values() if job]
    removals = await find_removals(context.store, [id for id, job in sample.items() if job is None])
    statuses = [job_status(job, context.now) if job else missing_status(removals.get(id)) for id, job in sample.items()]
    plan = await form.action.plan(context.store)
    where = DeadLetterFilter(cause=cause, **given(error=context.error_text, since=context.failed_since))
    values = {
        "queue": queue.name,
        "cause": cause,
        "fields": {**fields, "as_of": as_of, "back": context.text("back")},
        "plan": plan,
        "died_later": None if plan.count else await load_errors(context.store, [queue.name], where, limit=0),
        "is_partial": plan.count == MAX_JOBS,
        "next_sample": plan.scope.ids()[:_SAMPLE_SIZE],
        "outcomes": Counter(Status(status.label, status.tone) for status in statuses),
        "failed_again": [job for job in jobs if job.attempts and job.state in ("pending", "dead")],
        "has_worker": await has_worker(queue, await context.store.workers(), context.now),
        "rate": DEFAULT_RATE,
        "failures": origin(context.text("back")) or Link("/failures"),
        "command": context.command_line(form.command),
        "is_allowed": await context.is_allowed("redrive"),
    }
    # Each refresh reads the whole error group, so refresh only while there is something to watch.
    is_running = any(job.state in ("pending", "processing") for job in jobs)
    return Page("redrive.html", "Retry dead jobs", values, auto_refresh=is_running, pinned={"as_of": as_of})

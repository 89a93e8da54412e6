"""Dead jobs by cause, and how to run them again."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from starlette.exceptions import HTTPException

from rota.client.options import DeadLetterFilter
from rota.client.records import ErrorGroup
from rota.web.charts import Chart, chart
from rota.web.frame import Context, Page
from rota.web.redriving import PERIODS, check, find_last, has_others, next_options, redriven, rest, trial
from rota.web.texts import counted, period
from rota.web.views.actions import redrive_command
from rota.web.views.workers import find_missing_worker

_PERIODS = {"": "Any time", "1h": "Last hour", "1d": "Last day", "7d": "Last week"}
_MOST_CAUSES = 100
# How many jobs the page checks before they are redriven, and how far back it looks for a trial.
_CHECKED, _ACTIONS = 2_000, 200


class Row(NamedTuple):
    """One cause in one queue."""

    queue: str
    cause: ErrorGroup
    message: str
    when: str
    chart: Chart
    jobs: str
    """The address of the list of its jobs."""
    redrive: str
    """The address of the page that runs them again."""


async def failures(context: Context) -> Page:
    """List the causes, the most frequent first."""
    queue, since, error = context.get("queue"), _since(context), context.get("error")
    where = DeadLetterFilter(error=error, since=None if since is None else context.now - PERIODS[since])
    names = await context.store.queues()
    # A site may have a queue for each of its thousands of customers, and this page refreshes itself.
    have_dead = {one.name for one in await context.store.overview() if one.has_dead}
    chosen = [name for name in names if queue in (None, name) and name in have_dead]
    found = await asyncio.gather(*(context.store.queue(name).failures(where, limit=_MOST_CAUSES) for name in chosen))
    causes = [(name, cause) for name, causes in zip(chosen, found, strict=True) for cause in causes]
    causes.sort(key=lambda row: (-row[1].count, row[1].cause, row[0]))
    # The bars of all causes can be compared.
    highest = max((max(cause.minutes) for _, cause in causes), default=0)
    rows = []
    for name, cause in causes[:_MOST_CAUSES]:
        label = f"{counted(sum(cause.minutes), 'job')} died in the last hour"
        row = Row(
            queue=name,
            cause=cause,
            # Without an exception, the cause is the message without its values.
            message="" if " " in cause.error or cause.message == cause.error else cause.message,
            when=period(cause.first_at, cause.last_at, context.now),
            chart=chart([0] * 60, cause.minutes, label, highest),
            jobs=context.link("/jobs", queue=name, state="dead", cause=cause.cause, since=since),
            redrive=context.link("/failures/redrive", queue=name, cause=cause.cause, since=since),
        )
        rows.append(row)
    jobs = counted(sum(cause.count for _, cause in causes), "failure", any(cause.capped for _, cause in causes))
    values = {
        "causes": rows,
        "queues": {"": "All queues"} | {name: name for name in names},
        "periods": _PERIODS,
        "is_filtered": any((queue, since, error)),
    }
    return Page("failures.html", f"{jobs}, {counted(len(causes), 'cause')}" if causes else "No failures", values)


def _since(context: Context) -> str | None:
    since = context.get("since")
    return since if since in PERIODS else None


async def redrive(context: Context) -> Page:
    """Run the jobs of one cause again, in three steps."""
    queue, text = context.get("queue"), context.text("cause")
    if queue is None or text is None:
        raise HTTPException(404, "This address needs a queue and a cause.")
    since, at, handle = _since(context), context.now, context.store.queue(queue)
    where = DeadLetterFilter(cause=text, since=None if since is None else at - PERIODS[since])
    causes, checked, actions, missing_worker = await asyncio.gather(
        handle.failures(where),
        handle.redrive(where=where, limit=_CHECKED, dry_run=True),
        context.store.audit_log(limit=_ACTIONS),
        find_missing_worker(context.store, queue),
    )
    count, capped = (causes[0].count, causes[0].capped) if causes else (0, False)
    tried, done = find_last(actions, queue, redrive_command(queue, text, since))
    jobs = {id: await handle.get_job(id) for id in tried.ids} if tried else {}
    # If jobs have died since they were all redriven, everything begins again.
    last = None if count else done or tried
    steps = [redriven(done, at)] if last and done else [*trial(checked, tried, jobs, missing_worker)]
    if last is None:
        steps = [check(count, capped, checked), *steps]
    if has_others(checked, tried):
        steps += rest(queue, count, capped, tried, at)
    values = {
        "steps": steps,
        "queue": queue,
        "hidden": {"queue": queue, "cause": text, "since": since or ""},
        "about": f"{text} in {queue}",
        "is_allowed": await context.may("redrive"),
        "command": redrive_command(queue, text, since, **next_options(steps)) if count else None,
    }
    title = f"Redrive {counted(count, 'job', capped)}" if count else "No dead job has this cause"
    return Page("redrive.html", title, values)

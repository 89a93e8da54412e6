"""The queues, the jobs of a queue, and its groups."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple, get_args

from starlette.exceptions import HTTPException

from rota.client._async.queue import AsyncQueue
from rota.client.options import DeadLetterFilter
from rota.client.records import Explanation, JobRecord, QueueOverview, QueueStats
from rota.core import rules, tracebacks
from rota.core.models import State
from rota.web.frame import Context, Page
from rota.web.redriving import PERIODS
from rota.web.texts import relative, span
from rota.web.views.actions import Offer, offer

PAGE = 50
# The page of a job has the whole error or reason, which can be 64 KiB long.
_LONGEST_TEXT = 300


async def jobs(context: Context) -> Page:
    """List the jobs of a queue or of one of its groups, or all queues."""
    name = context.get("queue")
    if name is None:
        return await _queues(context)
    queue, group, state = context.store.queue(name), context.get("group"), context.get("state")
    if state is not None and state not in get_args(State):
        raise HTTPException(400, f"There is no state {state}, only {', '.join(get_args(State))}.")
    selected: dict[str, Any] = {"group": group, "name": context.get("name")}
    page: dict[str, Any] = {"limit": PAGE, "after": context.number("after")}
    since, error, cause = context.get("since"), context.get("error"), context.text("cause")
    if since or error or cause or state == "dead":
        state = "dead"
        died = context.now - PERIODS[since] if since in PERIODS else None
        found = await queue.page(where=DeadLetterFilter(error=error, cause=cause, since=died, **selected), **page)
    else:
        found = await queue.page(state, **selected, **page)  # type: ignore[arg-type]
    stats = await queue.stats()
    held_back = await queue.explain(group=group) if group else None
    reason = _sentence(stats, held_back)
    # If nothing starts, the page says why above the list.
    paused = {} if reason else await _find_paused(queue, found.jobs)
    actions = [
        await offer_resume(context, reason, name, group)
        or await offer(context, "pause", "Pause…", queue=name, group=group)
    ]
    if group is None:
        actions.append(await offer(context, "configure", "Change limits…", queue=name))
    # Deleting takes no other filters, so it must not look as if it did.
    if not any((since, error, cause, selected["name"])):
        # This page does not show the jobs that die later, so they are kept. ``until`` itself is excluded.
        until = context.now + 0.000_001 if state == "dead" else None
        actions.append(await offer(context, "purge", "Delete jobs…", queue=name, group=group, state=state, until=until))
    values = {
        "queue": name,
        "group": group,
        "state": state,
        "stats": stats,
        "states": [(key, getattr(stats, key), key in stats.capped) for key in get_args(State)],
        "held_back": reason,
        "first_jobs": held_back.jobs if held_back else (),
        "jobs": [(job, describe(job, context.now, paused.get(job.group))) for job in found.jobs],
        # All jobs of a group have the same one.
        "has_groups": group is None and any(job.group for job in found.jobs),
        "next": found.next,
        "actions": actions,
    }
    return Page("jobs.html", group or name, values)


def _sentence(stats: QueueStats, group: Explanation | None) -> str | None:
    """Return why nothing of the queue or group starts, or ``None`` if nothing holds it back."""
    if group is not None:
        is_free = group.claimable or group.reason == rules.NO_SUCH_JOB
        return None if is_free else group.reason.replace("its group", "the group", 1)
    if stats.paused:
        return "the queue is paused" + (f": {stats.reason}" if stats.reason else "")
    return stats.reason


async def _find_paused(queue: AsyncQueue, jobs: Sequence[JobRecord]) -> dict[str | None, str]:
    """Return why groups are paused, by name, if one of these jobs may wait for it.

    Only the first groups are looked at, because to explain each job would take hundreds of queries.
    """
    if not any(job.group and job.state == "pending" for job in jobs):
        return {}
    groups = await queue.groups(paused=True, limit=PAGE)
    return {group.name: "paused" + (f": {group.reason}" if group.reason else "") for group in groups}


async def offer_resume(context: Context, reason: str | None, queue: str, group: str | None) -> Offer | None:
    """Return the change that ends the suspension that an explanation names, if it names one."""
    found = re.match("(the queue|(?:its|the) group) is paused", reason or "")
    if found is None:
        return None
    return await offer(context, "resume", "Resume…", queue=queue, group=None if found[1] == "the queue" else group)


class ExplainInput(NamedTuple):
    """What happens to a job, and since or until when."""

    text: str
    time: str


def describe(job: JobRecord, now: float, suspension: str | None = None) -> ExplainInput:
    """Return what a list says about a job. ``suspension`` is that of its group."""
    if job.state == "dead":
        _, error = tracebacks.split_error(job.last_error or job.reason or "")
        return ExplainInput(_shorten(error.partition("\n")[0]), relative(job.died_at, now))
    if job.state == "done":
        return ExplainInput("done", relative(job.done_at, now))
    if job.state == "processing":
        is_lost = (job.claim_expires_at or now) < now
        text = f"{job.worker_id} has lost it" if is_lost else f"runs on {job.worker_id}"
        return ExplainInput(text, f"for {span(now - (job.claimed_at or now))}")
    if job.run_at > now:
        return ExplainInput(
            "waits for its next attempt" if job.attempts else "waits for its time", relative(job.run_at, now)
        )
    # It may be ready, or others of its group may come first.
    return ExplainInput(_shorten(suspension or "waits"), f"for {span(now - max(job.run_at, job.enqueued_at))}")


def _shorten(text: str) -> str:
    return text if len(text) <= _LONGEST_TEXT else f"{text[:_LONGEST_TEXT]}…"


async def _queues(context: Context) -> Page:
    """List all queues by name."""

    async def look() -> tuple[float, list[QueueOverview]]:
        return context.now, await context.store.overview()

    after = context.get("after") or ""
    context.now, overview = await context.remember("queues", look)
    queues = [queue for queue in overview if queue.name > after]
    values = {
        "queues": queues[:PAGE],
        "limit": rules.COUNT_LIMIT,
        "next": queues[PAGE - 1].name if len(queues) > PAGE else None,
    }
    return Page("queues.html", "Queues", values)


async def groups(context: Context) -> Page:
    """List the groups of a queue."""
    name = context.get("queue") or "default"
    paused = context.get("paused") is not None
    page: dict[str, Any] = {"limit": PAGE + 1, "after": context.get("after")}
    found = await context.store.queue(name).groups(paused=paused, **page)
    values: dict[str, Any] = {
        "queue": name,
        "groups": found[:PAGE],
        "limit": rules.GROUP_COUNT_LIMIT,
        "paused": paused,
        "next": found[PAGE - 1].name if len(found) > PAGE else None,
    }
    return Page("groups.html", f"Groups of {name}", values, section="/jobs")

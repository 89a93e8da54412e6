"""Everything about one job, and the search for it."""

from __future__ import annotations

import asyncio
import json
import logging
from typing import Any, NamedTuple

from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse

from rota.client.records import Explanation, Failure, JobRecord, SearchResult, count_old_failures
from rota.core import tracebacks
from rota.web.frame import Context, Page
from rota.web.texts import counted, moment, number, relative, span
from rota.web.views.actions import Offer, offer
from rota.web.views.jobs import offer_resume
from rota.web.views.workers import find_missing_worker

_logger = logging.getLogger("rota")

# A longer payload would make the page slow.
_LONGEST_TEXT = 20_000
_OTHERS = 10
_ENDS = {
    "failed": "It has failed for good.",
    "max attempts exceeded": "It has failed, and no attempt is left.",
    "expired": "It has expired before it was done.",
}


async def job(context: Context) -> Page:
    """Show a job, why it does not run, its failures and its payload."""
    record = await _find(context, context.request.path_params["id"])
    if record is None:
        raise HTTPException(
            404,
            f"There is no job {context.request.path_params['id']}. Jobs are deleted when they are done, unless they "
            "keep their result.",
        )
    queue = context.store.queue(record.queue)
    explanation = await queue.explain(record.id)
    missing_worker = await find_missing_worker(context.store, record.queue) if explanation.claimable else None
    others = await asyncio.gather(*(queue.get_job(number) for number in explanation.jobs[:_OTHERS]))
    values = {
        "job": record,
        "answer": missing_worker or answer(record, explanation),
        "detail": detail(record, explanation, context.now),
        "facts": facts(record, context.now),
        "others": list(filter(None, others)),
        "attempts": attempts(record),
        "payload": _show_payload(context, record),
        "result": None if record.result is None or context.redact else show(record.result),
        "actions": await _offers(context, record, explanation),
    }
    return Page("job.html", f"{record.name or 'job'} {record.id}", values)


async def _find(context: Context, number: int) -> JobRecord | None:
    """Return the job with this id, of the queue in the address or of any."""
    queue = context.get("queue")
    if queue is None:
        found = await context.store.search(str(number))
        queue = next((one.queue for one in found if one.job == number), None)
    return None if queue is None else await context.store.queue(queue).get_job(number)


def answer(job: JobRecord, explanation: Explanation) -> str:
    """Return the sentence that says why a job does not run, or what else happens to it."""
    if job.state == "done":
        return "It is done."
    if job.state == "dead":
        return _ENDS[job.reason or "failed"]
    if explanation.claimable:
        return "It is ready. The next free worker of this queue takes it."
    if job.state == "processing" and explanation.since == job.claimed_at:
        return f"{job.worker_id} is working on it."
    return f"It does not run because {explanation.reason}."


def detail(job: JobRecord, explanation: Explanation, now: float) -> str | None:
    """Return since or until when that holds."""
    if explanation.until is not None and job.state == "pending":
        return f"It can run {relative(explanation.until, now)}, at {moment(explanation.until, now)} UTC."
    if explanation.since is None:
        return None
    if job.state in ("done", "dead"):
        return f"That was {relative(explanation.since, now)}, at {moment(explanation.since, now)} UTC."
    return f"For {span(now - explanation.since)}, since {moment(explanation.since, now)} UTC."


def facts(job: JobRecord, now: float) -> dict[str, str]:
    """Return what else is known about a job, by name."""
    attempts = number(job.attempts) + (f" of {number(job.max_attempts)}" if job.max_attempts else "")
    attempts += " since it was redriven" * bool(count_old_failures(job))
    known = {
        "Attempts": attempts,
        "Priority": job.priority and str(job.priority),
        "Key": job.unique_key,
        "Batch": job.batch and str(job.batch),
        "Given back": job.releases and counted(job.releases, "time"),
        "Enqueued": moment(job.enqueued_at, now),
        "Ready": job.run_at != job.enqueued_at and moment(job.run_at, now),
        "Expires": job.expires_at and moment(job.expires_at, now),
    }
    return {name: text for name, text in known.items() if text}


class Attempt(NamedTuple):
    """A failed attempt, as the page shows it."""

    number: int | None
    """``None`` for those before the job was redriven."""
    error: str
    """The type of the exception, or nothing."""
    message: str
    place: str | None
    trace: str | None
    """All lines, if there is more than one."""
    failure: Failure


def attempts(job: JobRecord) -> list[Attempt]:
    """Return the last failures, newest first."""
    last = job.attempts - (job.state in ("processing", "done"))
    shown = []
    for count, failure in zip(range(last, last - len(job.failures), -1), reversed(job.failures), strict=True):
        line = tracebacks.split_error(failure.error)[1].partition("\n")[0]
        message = tracebacks.error_message(failure.error)
        kind = line.removesuffix(message).removesuffix(": ").rpartition(".")[2]
        _, place = tracebacks.parse_cause(tracebacks.error_cause(failure.error))
        trace = failure.error if "\n" in failure.error.strip() else None
        shown.append(Attempt(count if count > 0 else None, kind, message, place, trace, failure))
    return shown


def _show_payload(context: Context, job: JobRecord) -> str:
    """Return the payload, or what ``redact`` leaves of it. The rest of the page is needed also if that fails."""
    if context.redact is None:
        return show(job.payload)
    try:
        return show(context.redact(job))
    except Exception:
        _logger.exception("redact has failed for job %s of queue %s", job.id, job.queue)
        return "It is hidden because redact has failed. The log of the server says why."


def show(value: Any) -> str:
    """Return a payload or result as indented JSON, or as Python shows what is no JSON."""
    if isinstance(value, Exception):
        return f"It cannot be decoded: {value}"
    try:
        text = json.dumps(value, indent=2, ensure_ascii=False, default=repr)
    except (TypeError, ValueError):
        # JSON has no keys such as tuples, and nothing that contains itself.
        text = repr(value)
    return (
        text
        if len(text) <= _LONGEST_TEXT
        else f"{text[:_LONGEST_TEXT]}\n… and {len(text) - _LONGEST_TEXT:,} more characters"
    )


async def _offers(context: Context, job: JobRecord, explanation: Explanation) -> list[Offer]:
    """Return the changes that make sense now, the most useful one first."""
    one = {"queue": job.queue, "id": job.id}
    if job.state == "dead":
        return [await offer(context, "redrive", "Redrive…", **one)]
    if job.state == "done":
        return []
    first = await offer_resume(context, explanation.reason, job.queue, job.group)
    if first is None and job.state == "pending" and job.run_at > context.now:
        first = await offer(context, "run-now", "Run it now…", **one)
    if first is None and explanation.jobs and len(explanation.jobs) > 1:
        first = await offer(context, "configure", "Change limits…", queue=job.queue)
    return [*filter(None, [first]), await offer(context, "cancel", "Cancel the job…", **one)]


# -- Search ------------------------------------------------------------------------------------------------------------


_FOUND = 100


async def find(context: Context) -> Page | RedirectResponse:
    """Find a job by its id or key, or a group or queue by its name. A single result is opened at once."""
    text = (context.get("q") or "").strip()
    found = await context.store.search(text) if text else []
    results = [_result(context, text, one) for one in found[:_FOUND]]
    if text in await context.store.queues():
        results.insert(0, Result("Queue", text, text, context.link("/jobs", queue=text)))
    if len(results) == 1:
        return RedirectResponse(results[0].address, 303)
    values = {"text": text, "results": results, "more": max(len(found) - _FOUND, 0)}
    return Page("find.html", f"Search for {text}" if text else "Search", values, live=False)


class Result(NamedTuple):
    """Something that the search has found."""

    kind: str
    name: str
    queue: str
    address: str


def _result(context: Context, text: str, found: SearchResult) -> Result:
    if found.job is None:
        return Result("Group", text, found.queue, context.link("/jobs", queue=found.queue, group=text))
    return Result("Job", str(found.job), found.queue, context.link(f"/jobs/{found.job}", queue=found.queue))

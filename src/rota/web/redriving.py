"""The three steps in which dead jobs run again: check them, try a few, and redrive the rest at a rate."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Literal, NamedTuple

from rota.core.models import State
from rota.web.texts import clock, counted, number, words

if TYPE_CHECKING:
    from rota.client.records import AuditEntry, JobRecord, RedriveResult

PERIODS = {"1h": 3_600, "1d": 86_400, "7d": 604_800}
"""How far back filters go, as ``--since`` of the command takes them."""
TRIED = 10
USUAL_RATE = 50
_MOST_GROUPS = 3
_ENDS: dict[State, str] = {"done": "done", "processing": "processing", "pending": "pending", "dead": "dead again"}


class Step(NamedTuple):
    """One of the steps."""

    title: str
    text: str = ""
    state: Literal["past", "open", "bad", "here", ""] = ""
    jobs: Sequence[int] = ()
    """Jobs to look at."""
    fields: Mapping[str, object] = {}
    """What the form of the step sends."""
    button: str = ""


def find_last(actions: Iterable[AuditEntry], queue: str, command: str) -> tuple[AuditEntry | None, AuditEntry | None]:
    """Return the last trial and the redrive of the others, if one of them came last.

    ``actions`` are the newest first. Both have the ``command`` with one more option. It may have been typed, too.
    """
    for action in actions:
        # An action without jobs has changed nothing.
        option = re.search(r" --(limit|rate) \S+", action.command)
        if option and action.ids and action.queue == queue and action.command.replace(option[0], "", 1) == command:
            return (action, None) if option[1] == "limit" else (None, action)
    return None, None


def check(count: int, capped: bool, checked: RedriveResult) -> Step:
    """Return what would happen to the ``count`` jobs that are dead now."""
    if not count:
        return Step("No job is left", "They run again, are done or were deleted.", "past")
    which = f"All {number(count)}" if checked.count >= count and not capped else f"The first {number(checked.count)}"
    text = f"{which if count > 1 else 'It'} can run again, with all attempts."
    text += f" What {'they did before they' if count > 1 else 'it did before it'} failed may happen twice."
    if checked.keys_taken:
        lose = "job loses its key" if checked.keys_taken == 1 else "jobs lose their key"
        text += f" {number(checked.keys_taken)} {lose}, because a newer job has it and may do the same work."
    if groups := checked.paused_groups:
        more = f" and {number(len(groups) - _MOST_GROUPS)} others" * (len(groups) > _MOST_GROUPS)
        text += f" Paused groups have to be resumed afterwards: {', '.join(groups[:_MOST_GROUPS])}{more}."
    return Step("Checked, nothing changed yet", text, "past")


def has_others(checked: RedriveResult, tried: AuditEntry | None) -> bool:
    """Return whether jobs are dead that do not belong to the trial."""
    return not set(checked.ids) <= set(checked.ids[:TRIED] if tried is None else tried.ids)


def trial(
    checked: RedriveResult, tried: AuditEntry | None, jobs: Mapping[int, JobRecord | None], missing_worker: str | None
) -> Iterator[Step]:
    """Yield the step that tries a few jobs, or how those have ended that ``tried`` has redriven.

    ``missing_worker`` says that no worker takes jobs from this queue.
    """
    ids = checked.ids[:TRIED]
    fields, few = {"ids": ",".join(map(str, ids))}, counted(len(ids), "job")
    others = has_others(checked, tried)
    if tried is not None:
        # Done jobs are deleted, unless they keep their result.
        ends: Counter[State] = Counter("done" if job is None else job.state for job in jobs.values())
        found = [f"{ends[state]} {text}" for state, text in _ENDS.items() if ends[state]]
        title = f"Tried {len(jobs)}: {'all done' if ends['done'] == len(jobs) else ', '.join(found)}"
        if ends["done"] == len(jobs):
            yield Step(title, state="past")
        elif not ends["dead"]:
            left = [id for id, job in jobs.items() if job is not None and job.state != "done"]
            if not any(job is None or job.attempts for job in jobs.values()):
                title = f"{counted(len(jobs), 'job')} {'waits' if len(jobs) == 1 else 'wait'} to run"
            text = "See how they end before you redrive the others." if others else "A free worker takes the next job."
            yield Step(title, text if ends["processing"] else missing_worker or text, "open", left)
        else:
            dead = [id for id, job in jobs.items() if job is not None and job.state == "dead"]
            text = f"See why before you {'redrive the others' if others else 'try again'}."
            text += " If you have changed the code, start the workers again."
            yield Step(title, text, "bad", dead, fields if ids else {}, f"Try {few} again")
    elif ids:
        title, text = "Redrive", ""
        if others:
            title, text = "Run a few first", "Then see how they end before you redrive the others."
        yield Step(title, text, "here", fields=fields, button=f"Try {few}")


def rest(queue: str, count: int, capped: bool, tried: AuditEntry | None, now: float) -> Iterator[Step]:
    """Yield the step that redrives the others, which begins after the trial."""
    if tried is None:
        yield Step("Redrive the others")
    else:
        speed = f"At {USUAL_RATE} a second, this takes {words(count / USUAL_RATE)}{' or more' * capped}."
        yield Step(
            f"Redrive the other {number(count, capped)}",
            f"{speed} To stop it, pause {queue}.",
            "here",
            fields={"rate": USUAL_RATE, "until": now},
            button=f"Redrive {counted(count, 'job', capped)}",
        )


def redriven(done: AuditEntry, now: float) -> Step:
    """Return what the last step has done."""
    return Step(f"RedriveResult at {clock(done.at, now)}", done.outcome or "", "past")


def next_options(steps: Sequence[Step]) -> dict[str, object]:
    """Return the options of the command that does the next step."""
    fields = next((step.fields for step in reversed(steps) if step.fields), {})
    if "rate" in fields:
        return {"rate": f"{fields['rate']}/s"}
    return {"limit": str(fields["ids"]).count(",") + 1} if "ids" in fields else {"dry_run": True}

"""Dead letters: which ones, why they died, and what ``redrive`` did with them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import get_args

from rota.client import arguments
from rota.core import rules, units, validation
from rota.core.models import ErrorGroupRow, JobFilter, Reason, RedriveRow
from rota.core.units import Instant, seconds


@dataclass(frozen=True, slots=True)
class DeadLetterFilter:
    """Which dead letters. ``DeadLetterFilter()`` means all of a queue. Contract: D2."""

    error: str | None = None
    """A text in the last error or in the cause, such as the type of the exception."""
    name: str | None = None
    group: str | None = None
    since: Instant | None = None
    """Those that died then or later."""
    until: Instant | None = None
    """Those that died before."""
    reason: Reason | None = None
    cause: str | None = None
    """Exactly as ``failures`` returns it."""


@dataclass(frozen=True, slots=True)
class ErrorGroup:
    """Dead letters that have died of the same error at the same place (D2)."""

    cause: str
    """For ``DeadLetterFilter(cause=…)``."""
    error: str
    """The type of the exception, or else the text of the error without its values."""
    place: str | None
    """The last place in your own code, like ``deliver, shop/mails.py:41``."""
    message: str
    """What the job that died last has said."""
    count: int
    """Counted up to 10,000."""
    capped: bool
    """Whether there are more than were counted."""
    first_at: float
    last_at: float
    example: int
    """The id of the job that died last."""
    minutes: list[int]
    """How many jobs have died in each of the last 60 minutes. The last number is for the minute that goes on now.

    If the cause has more jobs than were counted, each minute counts up to 166.
    """


@dataclass(frozen=True, slots=True)
class RedriveResult:
    """The dead letters that are pending again, or would be with ``dry_run`` (D3)."""

    ids: list[int]
    """The ids that the jobs have now."""
    count: int
    paused_groups: list[str]
    """Groups of these jobs that run nothing until ``resume``."""
    keys_taken: int
    """How many of the jobs go on without their key, because another job has taken it."""


def job_filter(where: DeadLetterFilter | None) -> JobFilter:
    """Return the filter of an engine for these dead letters, or for all."""
    if where is None:
        return JobFilter("dead")
    if not isinstance(where, DeadLetterFilter):
        raise TypeError(
            f"where must be a rota.DeadLetterFilter, got {where!r:.80}: write rota.DeadLetterFilter(error=…)"
        )
    if where.error == "":
        # A variable that is not set would select all dead letters.
        raise ValueError(
            "error must not be empty, because each error contains an empty text: leave it out to select all"
        )
    return JobFilter(
        state="dead",
        group=validation.optional_name(where.group, "group"),
        name=validation.optional_name(where.name, "name"),
        reason=None if where.reason is None else arguments.one_of(where.reason, "reason", get_args(Reason)),
        # Cleaned like the errors in the store.
        cause=rules.clean_error(where.cause, "cause"),
        since=None if where.since is None else units.instant(where.since, "since"),
        until=None if where.until is None else units.instant(where.until, "until"),
        error=rules.clean_error(where.error),
    )


def cause(row: ErrorGroupRow) -> ErrorGroup:
    """Return a cause as its users see it."""
    error, place = rules.read_cause(row.cause)
    return ErrorGroup(
        cause=row.cause,
        error=error,
        place=place,
        message=rules.error_message(row.last_error),
        count=row.jobs,
        capped=row.capped,
        first_at=seconds(row.first_at),
        last_at=seconds(row.last_at),
        example=row.example,
        minutes=[*row.minutes],
    )


def redriven(rows: Iterable[RedriveRow]) -> RedriveResult:
    """Return what ``redrive`` did."""
    ids, keys, paused, keys_taken = [], set(), set(), 0
    for row in rows:
        ids.append(row.id)
        # Of several dead letters with one key, the first one takes it. A dry run does not see that.
        keys_taken += row.key_taken or row.key in keys
        if row.key is not None:
            keys.add(row.key)
        if row.group is not None and row.group_paused:
            paused.add(row.group)
    return RedriveResult(ids, len(ids), sorted(paused), keys_taken)

"""What schedules do (section S), as pure functions. Times are microseconds, and random numbers are arguments."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple

from rota.client import arguments
from rota.client.payloads import JSON
from rota.client.records import JobSpec
from rota.core import cron, units
from rota.core.models import NewJob, ScheduleRow
from rota.core.units import MICROSECONDS, Duration
from rota.engines.base import deferred

Missed = Literal["latest", "all"]
Overlap = Literal["allow", "skip"]

SLOT_HEADER = "rota-slot"
# A worker enqueues the jobs of at most so many slots in one commit.
_MOST_SLOTS = 100
# A clock that goes back by no more than this repeats no slot.
CLOCK_STEP = 3_600 * MICROSECONDS


class Plan(NamedTuple):
    """When a schedule fires, and which job it enqueues."""

    when: str | int
    """A cron expression, or a number of microseconds."""
    job: NewJob
    tz: str
    missed: Missed
    within: int | None
    overlap: Overlap
    jitter: int
    pauses: Sequence[Sequence[int]] = ()
    """The beginning and the end of past pauses, as long as slots before them have not got their jobs."""

    def to_text(self) -> str:
        """Return the plan as it is stored."""
        document = self._asdict() | {"job": deferred.to_document(self.job)}
        if not self.pauses:
            del document["pauses"]
        return json.dumps(document, ensure_ascii=False)

    def slots(self, created_at: int) -> cron.NextSlot:
        """Return the slots without those of past pauses. Numbers of seconds count from the first ``put`` (S3)."""
        next_slot = cron.cron(self.when, self.tz) if isinstance(self.when, str) else cron.every(self.when, created_at)
        return cron.leave_out(next_slot, self.pauses) if self.pauses else next_slot

    def job_at(self, slot: int, random: float = 0.0) -> NewJob:
        """Return the job of a slot. ``random`` is in ``[0, 1)``."""
        headers = json.loads(self.job.headers or "{}") | {SLOT_HEADER: cron.text_of(slot)}
        job = self.job._replace(headers=JSON.encode(headers))
        if self.jitter:
            # The job has as much time until it expires as without jitter.
            later = round(self.jitter * random)
            job = job._replace(delay=(job.delay or 0) + later, expires=job.expires and job.expires + later)
        return job


def read_plan(row: ScheduleRow) -> Plan:
    """Return the plan of a stored schedule. Raises ``ValueError`` for one that a newer version of Rota has stored."""
    stored = json.loads(row.definition)
    try:
        return Plan(**stored | {"job": deferred.from_document(stored["job"])})
    except (KeyError, TypeError) as error:
        raise ValueError(
            f"the schedule {row.name!r} was stored by another version of Rota, and this one cannot read it ({error}): "
            "upgrade this program, or put the schedule again"
        ) from error


def make_plan(
    when: str | Duration,
    job: NewJob,
    *,
    tz: str = "UTC",
    missed: Missed = "latest",
    within: Duration | None = None,
    overlap: Overlap = "allow",
    jitter: Duration = 0,
) -> Plan:
    """Return a plan. Raises ``TypeError`` or ``ValueError`` for an argument that is not accepted."""
    if isinstance(when, str):
        when = when.strip()
        cron.cron(when, tz)
    else:
        when = units.positive(when, "when")
        if when < MICROSECONDS:
            raise ValueError(f"a schedule fires at most once in a second, got when={when / MICROSECONDS!r}")
        if tz != "UTC":
            raise ValueError(f"a number of seconds is counted in real time, so it has no time zone, got tz={tz!r}")
    if within is not None and units.not_negative(within, "within") < MICROSECONDS:
        raise ValueError(f"within must be 1 second or more, because a worker may be that late, got {within!r}")
    return Plan(
        when=when,
        job=job,
        tz=tz,
        missed=arguments.one_of(missed, "missed", ("latest", "all")),
        within=None if within is None else units.duration(within, "within"),
        overlap=arguments.one_of(overlap, "overlap", ("allow", "skip")),
        jitter=units.not_negative(jitter, "jitter"),
    )


def check_item(item: object) -> None:
    """Raise ``TypeError`` or ``ValueError`` for what cannot be the job of a schedule."""
    if not isinstance(item, JobSpec):
        raise TypeError(f"item must be a job such as task.item(…) or rota.JobSpec(payload), got {item!r:.80}")
    if item.run_at is not None:
        raise ValueError("the schedule says when its jobs run, so its item cannot have run_at=: use delay=")


# -- Changes -----------------------------------------------------------------------------------------------------------


class Change(NamedTuple):
    """What takes the place of a stored schedule, and the jobs that it enqueues."""

    row: ScheduleRow | None
    jobs: tuple[NewJob, ...] = ()


def put(now: int, old: ScheduleRow | None, name: str, queue: str, plan: Plan, declared: bool) -> Change | None:
    """Create a schedule or change its definition, or return ``None`` if that is the same (S4)."""
    if old is None:
        next_at = plan.slots(now)(now)
        return Change(ScheduleRow(name, 0, queue, plan.to_text(), declared, created_at=now, next_at=next_at))
    # Another version of Rota may have stored it.
    before, next_at = json.loads(old.definition), old.next_at
    text = plan._replace(pauses=before.get("pauses", ())).to_text()
    if (old.queue, old.definition, old.declared) == (queue, text, declared):
        return None
    # If only the job changes, a slot that is due now gets the new one.
    if (before.get("when"), before.get("tz")) != (plan.when, plan.tz):
        next_at = plan.slots(old.created_at)(max(now, old.last_fire_time or now))
    return Change(old._replace(queue=queue, definition=text, declared=declared, next_at=next_at))


def pause(now: int, old: ScheduleRow | None, reason: str | None) -> Change | None:
    """Pause a schedule, or return ``None`` if there is none that runs."""
    if old is None or old.paused_at is not None:
        return None
    return Change(old._replace(paused_at=now, reason=reason))


def resume(now: int, old: ScheduleRow | None) -> Change | None:
    """End a pause. Slots that have passed meanwhile are left out, but not those that were due before it (S1, S6)."""
    if old is None or old.paused_at is None:
        return None
    plan, row = read_plan(old), old._replace(paused_at=None, reason=None)
    if old.next_at <= old.paused_at:
        # A worker still has to enqueue their jobs.
        return Change(row._replace(definition=plan._replace(pauses=[*plan.pauses, (old.paused_at, now)]).to_text()))
    return Change(row._replace(next_at=max(old.next_at, plan.slots(old.created_at)(now))))


def run_now(now: int, old: ScheduleRow | None) -> Change | None:
    """Enqueue a job for this moment, and stay at the same slot (S6)."""
    return None if old is None else Change(old, (read_plan(old).job_at(now),))


def delete(now: int, old: ScheduleRow | None) -> Change | None:
    """Delete a schedule."""
    return None if old is None else Change(None)


def follow_clock(now: int, old: ScheduleRow) -> Change | None:
    """Let a schedule go on from now if it stands at a slot that only a clock far ahead can have given it (S1).

    Otherwise, it would be silent until the clock gets there. Returns ``None`` if the schedule stands where it belongs.
    """
    latest = now + CLOCK_STEP
    created_at = now if old.created_at > latest else old.created_at
    next_slot = read_plan(old).slots(created_at)
    if old.next_at <= next_slot(latest):
        return None
    return Change(old._replace(created_at=created_at, next_at=next_slot(now), last_fire_time=None))


def advance(now: int, old: ScheduleRow, plan: Plan, random: Callable[[], float], *, is_running: bool) -> Change:
    """Enqueue the jobs of slots that are due, and move the schedule on (S1, S2).

    ``is_running``: the last job is pending or processing, and ``overlap="skip"`` leaves out the slots until now.
    """
    next_slot = plan.slots(old.created_at)
    if is_running:
        return Change(_move(old, plan, next_slot(now)))
    due, next_at = cron.find_due(
        next_slot,
        old.next_at,
        now,
        only_latest=plan.missed == "latest",
        within=plan.within,
        most=1 if plan.overlap == "skip" else _MOST_SLOTS,
    )
    row = _move(old, plan, next_at)._replace(last_fire_time=due[-1] if due else old.last_fire_time)
    return Change(row, tuple(plan.job_at(slot, random()) for slot in due))


def _move(old: ScheduleRow, plan: Plan, next_at: int) -> ScheduleRow:
    """Return a schedule at another slot, and forget the pauses before it."""
    pauses = [pause for pause in plan.pauses if pause[1] >= next_at]
    return old._replace(
        next_at=next_at, definition=plan._replace(pauses=pauses).to_text() if plan.pauses else old.definition
    )

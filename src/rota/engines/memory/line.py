"""The line of one queue: which jobs stand in it, and where (section L of the contract).

``Line.place`` puts a job where it belongs, and ``Line.take_out`` removes it from there. Jobs change between these two
calls. Claims and acks do the same in fewer steps, because they are the hot operations.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from rota.core import rates, rules
from rota.core.models import Pause, Reason
from rota.engines.memory import limits
from rota.engines.memory.jobs import HOLDS_PLACE, Ended, Group, Job
from rota.engines.memory.keys import Keys
from rota.engines.memory.levels import Levels
from rota.engines.memory.limits import Limit, Limits
from rota.engines.memory.sorting import Sorted
from rota.engines.memory.undoing import Refused, Undo
from rota.errors import EngineBusy

# Obsolete entries are removed when there are so many more of them than jobs.
_OBSOLETE = 500
_UNLIMITED = _FOREVER = 2**62


class Line(Levels):
    """One queue. An operation holds the lock of the store while it uses it."""

    __slots__ = (
        "agenda",
        "ended",
        "exhausted",
        "expired",
        "first_deadline",
        "group_rate",
        "group_starts",
        "groups",
        "jobs",
        "kept",
        "keys",
        "last_token",
        "latest",
        "limit",
        "limits",
        "locked",
        "most_group_starts",
        "name",
        "new_claims",
        "next_tidying",
        "now",
        "numbers",
        "obsolete",
        "old_claims",
        "options",
        "ordered",
        "own_limit",
        "quiet_until",
        "removed",
        "resuming",
        "shared",
        "stored",
        "suspensions",
        "undo",
    )

    def __init__(self, name: str, undo: Undo, numbers: Iterator[int], now: Callable[[], int], shared: Limits) -> None:
        self.name = name
        self.undo = undo
        self.numbers = numbers
        self.now = now
        self.shared = shared
        self.own_limit = Limit(None)
        self.group_starts: dict[str, int] = {}
        """When the rate of each group is free again, see ``rules.full_at``. Empty without ``rate_per_group``."""
        self.most_group_starts = 1_000
        """Those that have passed are forgotten when there are more."""
        self.jobs: dict[int, Job] = {}
        """Pending and processing jobs."""
        self.ended: dict[int, Ended] = {}
        self.groups: dict[str, Group] = {}
        """The groups of live jobs."""
        self.suspensions: dict[str | None, Pause] = {}
        """By group. ``None`` is the queue itself."""
        self.locked: dict[int, Any] = {}
        """The jobs that open transactions have locked, and how (X2)."""
        self.keys = Keys(self.jobs, self.locked, undo)
        # What ``recover`` needs of hot operations, which note no steps in ``undo``.
        self.last_token = 0
        """Of the last claim that was committed. Jobs with newer claims were not handed out."""
        self.removed: Sequence[Job] = ()
        """Jobs whose acks are not committed."""
        self.apply_options({})
        self.clear()

    def apply_options(self, stored: dict[str, Any]) -> None:
        """Use these options. They are the ones that were named (L9)."""
        self.stored = stored
        options = self.options = rules.resolve_options(stored)
        self.ordered = options.ordered
        self.transport = options.transport
        self.limit = options.max_running_per_group or _UNLIMITED
        self.group_rate = None if options.rate_per_group is None else rates.parse(options.rate_per_group)
        self.own_limit.define(options.max_running, options.rate)
        own = (self.own_limit,) if options.max_running or options.rate else ()
        self.limits = (*own, *(self.shared.shared[name] for name in options.limits))
        self.has_limits = bool(self.limits) or self.group_rate is not None

    def clear(self) -> None:
        """Forget where the jobs are."""
        self.latest = 0
        """The latest time that an operation has seen."""
        self.quiet_until = _FOREVER
        """Until this instant, inclusive, no job changes its place by itself."""
        self.clear_levels()
        self.agenda: Sorted[tuple[int, int]] = Sorted()
        """When a job has to be looked at again: the last instant before that, and the id."""
        self.resuming: Sorted[tuple[int, str]] = Sorted()
        """The same for paused groups."""
        self.new_claims: list[int] = []
        """Jobs that were claimed, but whose deadlines are not on the agenda. Most are acked before it is necessary."""
        self.next_tidying = 0
        """The claim with this token, or the next one, removes the acked ones from ``new_claims``."""
        self.old_claims: set[int] = set()
        """The other jobs with a claim, also with a lapsed one."""
        self.first_deadline = _FOREVER
        """No new claim lapses before this instant."""
        self.expired: dict[int, Job] = {}
        """Jobs that the sweep will bury. Only running ones may still be acked (Q12)."""
        self.exhausted: dict[int, Job] = {}
        """Lapsed jobs without attempts, which the next claim will bury (Q4)."""
        self.kept: Sorted[tuple[int, int]] = Sorted()
        """When ended jobs will be deleted, and their ids."""
        self.obsolete = 0
        """How many entries of the levels and the agenda are obsolete, at most."""

    def recover(self) -> None:
        """Take back the claims and acks of an interrupted operation (C11)."""
        for job in self.removed:
            self.jobs[job.id] = job
        for job in self.jobs.values():
            if job.claim is not None and job.claim.token > self.last_token:
                job.claim = None
        self.rebuild(self.now())

    def rebuild(self, now: int) -> None:
        """Work out from the jobs alone where they are."""
        self.clear()
        self.removed = ()
        self.latest = now
        for group in self.groups.values():
            group.clear()
        for job in self.jobs.values():
            job.entry = job.next = job.previous = None
            if job.group is not None:
                self.groups[job.group.name] = job.group
                job.group.size += 1
        for name in [name for name, group in self.groups.items() if not group.size]:
            del self.groups[name]
        for job in sorted(self.jobs.values(), key=lambda job: job.id):
            if job.expires_at is not None:
                self.remind(job.expires_at - 1, job)
            self.place(job, now)
        for number, ended in self.ended.items():
            self.keep(number, ended)
        for paused, suspension in self.suspensions.items():
            self.remind_of_group(paused, suspension)
        for name in self.group_starts:
            limits.remind(self, name)
        self.keys.rebuild()

    # -- Where a job is ------------------------------------------------------------------------------------------------

    def place(self, job: Job, now: int) -> None:
        """Put a live job, which is nowhere, where it belongs."""
        group, claim = job.group, job.claim
        is_locked = job.id in self.locked if self.locked else False
        is_expired = rules.is_expired(job.expires_at, now)
        if is_expired:
            self.expired[job.id] = job
        elif job.expires_at is not None and job.expires_at <= self.latest:
            # A transaction changed the job earlier, and it has expired since.
            self.remind(job.expires_at - 1, job)
        if claim is not None:
            if rules.is_lease_expired(claim.claim_expires_at, now):
                self.old_claims.add(job.id)
                job.is_special = True
            else:
                self.add_claim(job, claim.claim_expires_at)
        if job.is_held(now) or (is_locked and claim is not None):
            job.entry = HOLDS_PLACE
            if group is not None:
                group.running += 1
            if claim is None and group is not None and job.parked_until is not None:
                group.parked = job
                self.remind(job.parked_until, job)
        elif not is_expired:
            if claim is not None and rules.is_exhausted(claim.attempts, job.stamp.max_attempts):
                self.exhausted[job.id] = job
            waits = claim is None and job.run_at > now
            if waits:
                self.remind(job.run_at - 1, job)
            if group is not None:
                # In an ordered group, a job that is not ready holds up the others (L5).
                if self.ordered:
                    group.add(job, job.id)
                elif not waits:
                    group.add(job, (-job.priority, job.run_at, job.id))
            elif not waits and not is_locked:
                self.enter(job, job.priority, job.run_at, job.id)
        if group is not None:
            self.arrange(group, now)

    def take_out(self, job: Job) -> None:
        """Remove a job from wherever it is. ``arrange`` its group afterwards."""
        if job.entry is HOLDS_PLACE:
            if job.group is not None:
                job.group.running -= 1
                job.group.parked = None
        elif job.entry is not None:
            if job.group is None:
                self.note_obsolete()
            else:
                job.group.remove(job)
        job.entry = None
        if job.claim is not None:
            self.remove_claim(job)
        if self.expired:
            self.expired.pop(job.id, None)
        if self.exhausted:
            self.exhausted.pop(job.id, None)

    def arrange(self, group: Group, now: int) -> None:
        """Give the group the place in the line that its next job has, or none."""
        job = None
        if group.running < self.limit:
            job = group.next() if group.early else group.first
        if (
            job is None
            or (job.run_at > now and job.claim is None)
            or ((self.suspensions or self.locked or self.group_starts) and self.is_kept_back(group, job, now))
        ):
            if group.entry is not None:
                group.entry = None
                self.note_obsolete()
            return
        if self.transport:
            # The least recently claimed group goes first, and a new one before all others (T1).
            place, turn = (1, group.token) if group.token else (0, job.id)
        else:
            # Since its next job is ready, but at the earliest since its last claim (L2).
            place, turn = max((max(job.run_at, job.enqueued_at), job.id), group.last_claim(job.priority))
        if group.entry is not None:
            if group.entry[:2] == (place, turn):
                return
            self.note_obsolete()
        self.enter(group, job.priority, place, turn)

    def is_kept_back(self, group: Group, job: Job, now: int) -> bool:
        """Return whether a suspension, a transaction or its rate keeps the next job of a group."""
        return (
            self.suspension(group.name, now) is not None
            or job.id in self.locked
            or limits.next_start(self, group.name, now) > now
        )

    def pop_first(self, min_priority: int | None) -> Any:
        """Remove and return the first job or group of the line, if the limits of the queue allow another job."""
        return limits.pop_first(self, min_priority) if self.has_limits else super().pop_first(min_priority)

    def suspension(self, group: str | None, now: int) -> Pause | None:
        """Return the suspension of a group, or of the queue, unless it has ended (L7)."""
        suspension = self.suspensions.get(group)
        if suspension is None or (suspension.until is not None and suspension.until <= now):
            return None
        return suspension

    # -- Time ----------------------------------------------------------------------------------------------------------

    def remind(self, instant: int, job: Job) -> None:
        """Look at the job again after this instant."""
        self.agenda.add((instant, job.id))
        if instant < self.quiet_until:
            self.quiet_until = instant

    def remind_of_group(self, group: str | None, suspension: Pause) -> None:
        """Look at a group again when its suspension ends."""
        if group is not None and suspension.until is not None:
            self.resuming.add((suspension.until - 1, group))
            self.quiet_until = min(self.quiet_until, suspension.until - 1)

    def add_claim(self, job: Job, deadline: int) -> None:
        """Look at a job again after the deadline of its claim."""
        self.new_claims.append(job.id)
        if deadline < self.first_deadline:
            self.note_deadline(deadline)

    def note_deadline(self, deadline: int) -> None:
        """Note that a new claim lapses earlier than the others."""
        self.first_deadline = deadline
        self.quiet_until = min(self.quiet_until, deadline)

    def remove_claim(self, job: Job) -> None:
        """Forget the deadline of a job whose claim has ended."""
        if job.id in self.old_claims:
            self.old_claims.remove(job.id)
            self.note_obsolete()

    def sort_claims(self) -> None:
        """Put the deadlines of the new claims on the agenda."""
        for number in self.find_new_claims():
            claim = self.jobs[number].claim
            assert claim is not None
            self.agenda.add((claim.claim_expires_at, number))
            self.old_claims.add(number)
        self.new_claims = []
        self.first_deadline = _FOREVER

    def find_new_claims(self) -> list[int]:
        """Return the new claims without those that were acked."""
        jobs, old = self.jobs, self.old_claims
        # Most were acked, and ``filter`` calls no function in Python for these.
        live = dict.fromkeys(filter(jobs.__contains__, self.new_claims))
        found = [number for number in live if jobs[number].claim is not None and number not in old]
        self.new_claims = found
        self.next_tidying = self.last_token + 2 * len(found) + _OBSOLETE
        return found

    def catch_up(self, now: int) -> None:
        """Place up to 1,000 jobs whose time has come: delayed, lapsed and expired ones (C8)."""
        if now < self.latest:
            # The clock went back (C9). What was ready stays ready.
            for waiting in self.jobs.values():
                if waiting.claim is None and now < waiting.run_at <= self.latest:
                    waiting.run_at = now
            limits.adapt(self, now)
            self.rebuild(now)
        self.latest = now
        if self.first_deadline < now:
            self.sort_claims()
        for _ in range(rules.CLEANUP_LIMIT):
            first = self.agenda.first()
            if first is None or first[0] >= now:
                break
            job = self.jobs.get(self.agenda.pop()[1])
            if job is not None:
                self.look_at(job, now)
        while (ends := self.resuming.first()) is not None and ends[0] < now:
            group = self.groups.get(self.resuming.pop()[1])
            if group is not None:
                self.arrange(group, now)
        firsts = self.agenda.first(), self.resuming.first()
        self.quiet_until = min((entry[0] for entry in firsts if entry is not None), default=_FOREVER)
        self.quiet_until = min(self.quiet_until, self.first_deadline)

    def look_at(self, job: Job, now: int) -> None:
        """Place a job again if the time has changed where it belongs. Many entries of the agenda are obsolete."""
        is_expired = rules.is_expired(job.expires_at, now)
        if job.entry is HOLDS_PLACE and (job.is_held(now) or job.id in self.locked):
            if is_expired:
                self.expired[job.id] = job
        elif is_expired or job.entry is HOLDS_PLACE or (job.entry is None and not job.is_waiting_for_time(now)):
            self.take_out(job)
            self.place(job, now)
        elif job.group is not None:
            self.arrange(job.group, now)

    def is_on_agenda(self, entry: tuple[int, int]) -> bool:
        """Return whether an entry of the agenda is not obsolete."""
        instant, number = entry
        job = self.jobs.get(number)
        if job is None:
            return False
        if job.expires_at is not None and job.expires_at - 1 == instant:
            return True
        return instant == (job.held_until() if job.entry is HOLDS_PLACE else job.run_at - 1)

    def note_obsolete(self) -> None:
        """Count an obsolete entry, and remove them all if there are too many."""
        self.obsolete += 1
        if self.obsolete > len(self.jobs) + _OBSOLETE:
            self.obsolete = 0
            self.agenda.keep(self.is_on_agenda)
            for level in self.levels.values():
                level.keep(lambda entry: entry[2].entry is entry)

    # -- Transactions --------------------------------------------------------------------------------------------------

    def check_unlocked(self, ids: Iterable[int]) -> None:
        """Refuse to change jobs that an open transaction has locked (X2)."""
        for number in ids:
            if number in self.locked:
                raise self.busy(f"job {number}")

    def busy(self, what: str) -> Refused:
        """Return the error for something that an open transaction has locked."""
        message = (
            f"an open transaction has locked {what} of queue {self.name!r}, so nothing was changed: try again later"
        )
        return Refused(EngineBusy(message, pinned=True))

    # -- Arriving and leaving ------------------------------------------------------------------------------------------

    def arrive(self, job: Job, group: str | None, now: int) -> None:
        """Add a pending job, which is new or was dead."""
        joined = None if group is None else self.join_group(job, group)
        # With this line, the job is stored. If the rest is interrupted, the line is rebuilt.
        self.jobs[job.id] = job
        if job.expires_at is None and job.run_at <= now and not self.locked:
            # The usual cases of ``place``.
            if joined is None:
                self.enter(job, job.priority, job.run_at, job.id)
                return
            joined.add(job, job.id if self.ordered else (-job.priority, job.run_at, job.id))
            # If another job is next, the place of the group does not change.
            if joined.entry is None or joined.early or joined.first is job:
                self.arrange(joined, now)
            return
        if job.expires_at is not None:
            self.remind(job.expires_at - 1, job)
        self.place(job, now)

    def join_group(self, job: Job, name: str) -> Group:
        """Add a job to its group."""
        group = self.groups.get(name)
        if group is None:
            group = self.groups[name] = Group(name, job.priority)
        elif not group.running and group.next() is None:
            # None of its jobs can run or hold up others, so the group begins anew (L8).
            group.forget_turns()
        job.group = group
        group.size += 1
        if self.transport:
            job.priority = group.priority
        return group

    def leave(self, job: Job, now: int) -> None:
        """Remove a live job, which has ended or was deleted."""
        self.undo.steps.append((self.jobs.__setitem__, job.id, job))
        del self.jobs[job.id]
        self.take_out(job)
        if job.group is not None:
            self.leave_group(job.group, now)

    def leave_group(self, group: Group, now: int) -> None:
        """Let the group go on without a job that has left."""
        group.size -= 1
        if group.size:
            self.arrange(group, now)
        else:
            group.entry = None
            del self.groups[group.name]

    def end(self, job: Job, ended: Ended) -> None:
        """Keep a job that has left as done or dead."""
        if job.claim is not None:
            job.attempts = job.claim.attempts
        job.claim = job.parked_until = None
        self.undo.note_item(self.ended, job.id)
        self.ended[job.id] = ended
        self.keep(job.id, ended)

    def keep(self, number: int, ended: Ended) -> None:
        """Note when an ended job will be deleted."""
        until = ended.kept_until()
        if until is not None:
            self.kept.add((until - 1, number))

    def forget(self, number: int) -> None:
        """Delete a job that has ended."""
        batch = self.ended[number].job.batch
        self.undo.note_item(self.ended, number)
        del self.ended[number]
        if batch is not None:
            batch.leave(self, number)

    def bury(self, job: Job, reason: Reason, now: int) -> None:
        """Make a live job a dead letter (D1)."""
        self.leave(job, now)
        self.keys.end(job, now)
        job.note(self.undo)
        job.last_error = job.last_error or reason
        self.end(job, Ended(job, "dead", now, reason, cause=rules.find_cause(job.last_error)))
        if job.batch is not None:
            job.batch.leave(self, job.id, is_dead=True)
        if self.options.on_dead == "pause" and job.group is not None and reason != rules.EXPIRED:
            self.pause(job.group.name, f"job {job.id} died: {reason}", None, now)

    def pause(self, group: str | None, reason: str | None, until: int | None, now: int) -> bool:
        """Begin or change a suspension (L7)."""
        present = self.suspension(group, now)
        self.undo.note_item(self.suspensions, group)
        self.suspensions[group] = Pause(present.since if present else now, until, reason)
        if group is not None:
            self.remind_of_group(group, self.suspensions[group])
            if group in self.groups:
                self.arrange(self.groups[group], now)
        return present is None

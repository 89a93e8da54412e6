"""The model's read-only operations."""

from __future__ import annotations

from model.operations import Operations
from model.state import Job
from rota.model import rules
from rota.model.rows import ClaimRequest, GroupRow, JobRow, Override, Pause, RowFilter, StatsRow


class Model(Operations):
    """The reference implementation of `QueueEngine`."""

    def get(self, job_id: int) -> JobRow | None:
        return row(self.table[job_id]) if job_id in self.table else None

    def peek(self, n: int) -> list[JobRow]:
        """Return the jobs that a claim gets from a copy of the queue (Q14)."""
        return [row(self.table[claim.id]) for claim in self.copy().claim(ClaimRequest("peek", n)).claims]

    def list_jobs(
        self, where: RowFilter, limit: int, after: int | None, newest_first: bool = False
    ) -> tuple[list[JobRow], None]:
        jobs = sorted(self.select(where), key=lambda job: job.id, reverse=newest_first)
        if after is not None:
            jobs = [job for job in jobs if (job.id < after if newest_first else job.id > after)]
        return rules.take_page(map(row, jobs[:limit]), rules.job_size)[0], None

    def groups(self, limit: int, after: str | None) -> list[GroupRow]:
        paused = {group for group in self.pauses if group is not None and self.active_pause(group)}
        names = paused | {job.group for job in self.live() if job.group is not None}
        return [self.group(name) for name in sorted(names) if after is None or name > after][:limit]

    def paused_among(self, groups: list[str]) -> set[str]:
        return {group for group in groups if self.active_pause(group)}

    def largest_groups(self, limit: int) -> list[GroupRow]:
        pending = [job for job in self.live() if job.state == "pending" and not self.is_expired(job)]
        due = [job.group for job in pending if job.group is not None and job.run_at <= self.clock()]
        names = sorted(set(due), key=lambda name: (-due.count(name), name))
        return [self.group(name)._replace(due=due.count(name)) for name in names[:limit]]

    def overrides(self) -> list[Override]:
        return [override for name, override in sorted(self.overridden.items()) if override != Override(name)]

    def group(self, name: str) -> GroupRow:
        jobs = self.live(name)
        claimed_at = [at for (group, _), (at, _) in self.last_claims.items() if group == name]
        return GroupRow(
            name=name,
            jobs=len(jobs),
            running=sum(self.is_running(job) for job in jobs),
            priority=max((job.priority for job in jobs), default=0),
            oldest_at=min((job.enqueued_at for job in jobs), default=None),
            last_claimed_at=max(claimed_at) if jobs and claimed_at else None,
            pause=self.active_pause(name),
        )

    def stats(self) -> StatsRow:
        states = [job.state for job in self.table.values()]
        waiting = [job for job in self.table.values() if job.state == "pending" and not self.is_expired(job)]
        ready = [job for job in waiting if job.run_at <= self.clock()]
        return StatsRow(
            pending=states.count("pending"),
            processing=states.count("processing"),
            done=states.count("done"),
            dead=states.count("dead"),
            ready=len(ready),
            capped=(),
            oldest_ready_at=min(
                (job.run_at for job in ready if job.group is None or self.can_start(job.group)), default=None
            ),
            next_due_at=None,
            pause=self.active_pause(None),
            now=self.clock(),
            paused_groups=sum(group is not None and bool(self.active_pause(group)) for group in self.pauses),
            store_pause=self.active_store_pause(),
        )

    def can_start(self, group: str) -> bool:
        head = self.group_head(group)
        return head is not None and self.is_claimable(head) and not self.is_blocked(group)

    def next_due(self) -> int | None:
        """Return when the next job becomes ready."""
        now = self.clock()
        current = {job.id for job in self.ready_at(now)}
        for instant in sorted(instant for instant in self.instants() if instant > now):
            if {job.id for job in self.ready_at(instant)} - current:
                return instant
        return None

    def instants(self) -> set[int]:
        """Return the times at which the ready jobs can change on their own."""
        pauses = [*self.pauses.values(), self.store_pause]
        instants = {pause.until for pause in pauses if pause and pause.until is not None} | {*self.next_starts.values()}
        for job in self.live():
            instants |= {job.run_at, (job.claim_expires_at or 0) + 1, (job.parked_until or 0) + 1, job.expires_at or 0}
        return instants

    def ready_at(self, instant: int) -> list[Job]:
        """Return the jobs that would be ready at a given time."""
        future = self.copy()
        future.clock = lambda: instant
        future.dead_letter_exhausted()
        return future.ready()


class ModelStore:
    """The pause of a store (L13), of which each of its queues has a copy."""

    def __init__(self, *queues: Model) -> None:
        self.queues = queues

    def pause(self, reason: str | None, until: int | None) -> bool:
        current = self.queues[0].active_store_pause()
        for queue in self.queues:
            queue.store_pause = Pause(current.since if current else queue.clock(), until, reason)
        return current is None

    def resume(self) -> bool:
        current = self.queues[0].active_store_pause()
        for queue in self.queues:
            queue.store_pause = None
        return current is not None


def row(job: Job) -> JobRow:
    return JobRow(**{name: getattr(job, name) for name in JobRow._fields})

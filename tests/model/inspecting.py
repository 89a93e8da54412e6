"""The operations of the model that only read."""

from __future__ import annotations

from model.line import Job
from model.operations import Operations
from rota.core.models import GroupRow, JobFilter, JobRow, StatsRow


class Model(Operations):
    """A queue with all operations of ``QueueEngine``, except ``explain_input``, which ``Judge`` compares with the line."""

    def get(self, job_id: int) -> JobRow | None:
        return row(self.table[job_id]) if job_id in self.table else None

    def peek(self, n: int) -> list[JobRow]:
        return [row(job) for job in self.line()[: min(n, self.room())]]

    def jobs(self, selected: JobFilter, limit: int, after: int | None) -> list[JobRow]:
        found = [job for job in self.select(selected) if after is None or job.id > after]
        return [row(job) for job in sorted(found, key=lambda job: job.id)[:limit]]

    def groups(self, limit: int, after: str | None) -> list[GroupRow]:
        paused = {group for group in self.suspensions if group is not None and self.suspension(group)}
        names = paused | {job.group for job in self.live() if job.group is not None}
        return [self.group(name) for name in sorted(names) if after is None or name > after][:limit]

    def group(self, name: str) -> GroupRow:
        jobs = self.live(name)
        return GroupRow(
            name=name,
            jobs=len(jobs),
            running=sum(self.is_running(job) for job in jobs),
            priority=max((job.priority for job in jobs), default=0),
            oldest_at=min((job.enqueued_at for job in jobs), default=None),
            last_claimed_at=None,
            suspension=self.suspension(name),
        )

    def stats(self) -> StatsRow:
        states = [job.state for job in self.table.values()]
        waiting = [job for job in self.table.values() if job.state == "pending" and not self.is_expired(job)]
        ready = [job.run_at for job in waiting if job.run_at <= self.clock()]
        return StatsRow(
            pending=states.count("pending"),
            processing=states.count("processing"),
            done=states.count("done"),
            dead=states.count("dead"),
            ready=len(ready),
            capped=(),
            oldest_ready_at=min(ready, default=None),
            next_due_at=None,
            suspension=self.suspension(None),
            now=self.clock(),
        )

    def next_due(self) -> int | None:
        """Return the next instant at which the line contains a job that does not stand there now."""
        now = self.clock()
        present = {job.id for job in self.line_at(now)}
        for instant in sorted(instant for instant in self.instants() if instant > now):
            if {job.id for job in self.line_at(instant)} - present:
                return instant
        return None

    def instants(self) -> set[int]:
        """Return all instants at which the line can change without a call."""
        instants = {suspension.until for suspension in self.suspensions.values() if suspension.until is not None}
        for job in self.live():
            instants |= {job.run_at, (job.claim_expires_at or 0) + 1, (job.parked_until or 0) + 1, job.expires_at or 0}
        return instants

    def line_at(self, instant: int) -> list[Job]:
        """Return the line that a claim at this instant would find."""
        future = self.copy()
        future.clock = lambda: instant
        future.bury_lapsed()
        return future.line()


def row(job: Job) -> JobRow:
    return JobRow(**{name: getattr(job, name) for name in JobRow._fields})

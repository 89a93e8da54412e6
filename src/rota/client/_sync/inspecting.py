"""The calls of a queue that look at it and change nothing."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from rota.client import arguments
from rota.client._sync.job import Job
from rota.client.queue_base import QueueBase, causes, snapshots
from rota.core import rules, units, validation
from rota.core.clock import monotonic
from rota.core.models import JobRow, State
from rota.core.notifier import ThreadWaiter
from rota.core.units import Duration
from rota.errors import JobDead, PayloadError

if TYPE_CHECKING:
    from rota.client.causes import DeadLetterFilter
    from rota.client.records import Explanation, Group, JobPage, JobRecord, QueueStats

_LIVE: tuple[State, ...] = ("pending", "processing")
# Of a group whose jobs all wait for their time, ``explain`` compares so many.
_FEW = 100
# A call that waits for a job looks at it again after so many seconds, because its wake-up may be lost. This is most
# likely when the wait has just begun, so the pauses double.
_FIRST_LOOK, _LONGEST_PAUSE = 0.02, 1.0


class Inspection(QueueBase[Job]):
    """What a queue tells about its jobs and groups. Contract: Q11, Q14 to Q16."""

    def get_job(self, id: int) -> JobRecord | None:
        """Return a job in any state, or ``None``. Contract: Q11."""
        row = self._engine.get(arguments.job_id(id))
        return None if row is None else self._record(row)

    def find_key(self, key: str) -> int | None:
        """Return the id of the job that has a key, or ``None`` if the key is free. Contract: Q15."""
        return self._engine.find_key(validation.name(key, "key"))

    def result(self, id: int, *, wait: Duration = 0) -> Any:
        """Return the result of a job, after waiting for its end for up to ``wait`` seconds.

        Raises ``TimeoutError`` if it has not ended, ``JobDead`` if it failed for good, and ``ValueError`` if its result
        is not kept. Contract: Q16.
        """
        end = monotonic() + units.seconds(units.not_negative(wait, "wait"))
        record = self.get_job(id)
        while record is not None and record.state in _LIVE and record.keep_done and monotonic() < end:
            record = self._next_change(record, end)
        if record is None:
            raise ValueError(f"there is no job {id}, or its result is no longer kept: see keep_done=")
        if record.state == "dead":
            raise JobDead(record, self._core.command("show", id))
        if record.state == "done":
            if isinstance(record.result, PayloadError):
                raise record.result
            return record.result
        if not record.keep_done:
            raise ValueError(f"job {id} keeps no result: enqueue it with keep_done=, the seconds to keep it")
        explain_input = self.explain(id)
        if explain_input.claimable:
            raise TimeoutError(
                f"job {id} has not ended: it is ready, but no worker has claimed it. Start one with `rota run`, or "
                "more if all are busy"
            )
        raise TimeoutError(f"job {id} has not ended: {explain_input.reason}")

    def watch(self, id: int) -> Iterator[JobRecord]:
        """Yield the job now and after each change, until it has ended. Contract: Q16."""
        record = self.get_job(id)
        while record is not None:
            yield record
            record = self._next_change(record, float("inf")) if record.state in _LIVE else None

    def _next_change(self, last: JobRecord, end: float) -> JobRecord | None:
        """Return a job when it has changed, or as it is when ``monotonic()`` reaches ``end``."""
        waiter, pause = ThreadWaiter(last.id), _FIRST_LOOK
        self._core.notifier.add(waiter)
        try:
            while True:
                waiter.clear()
                self._core.check_open()
                row = self._engine.watch(last.id)
                record = None if row is None else self._record(row)
                remaining = end - monotonic()
                if record is None or remaining <= 0 or snapshots.has_changed(last, record):
                    return record
                waiter.wait(min(remaining, pause))
                pause = min(2 * pause, _LONGEST_PAUSE)
        finally:
            self._core.notifier.remove(waiter)

    def peek(self, n: int = 10) -> list[JobRecord]:
        """Return the jobs that ``claim_batch`` would hand out now."""
        return [self._record(row) for row in self._engine.peek(arguments.count(n))]

    def jobs(
        self,
        state: State | None = None,
        *,
        group: str | None = None,
        name: str | None = None,
        limit: int = 100,
        after: int | None = None,
    ) -> list[JobRecord]:
        """Return jobs with ids above ``after``, lowest first."""
        selected = arguments.job_filter(state, group, name)
        page = arguments.count(limit, "limit"), arguments.after_id(after)
        return [self._record(row) for row in self._engine.jobs(selected, *page)]

    def page(
        self,
        state: State | None = None,
        *,
        group: str | None = None,
        name: str | None = None,
        where: DeadLetterFilter | None = None,
        limit: int = 50,
        after: int | None = None,
    ) -> JobPage:
        """Return a page of jobs, or of the dead letters ``where``, lowest ids first.

        No index has the names of tasks and the texts of errors. With such a filter, this looks at about 20,000 jobs, so
        there may be few or no jobs on a page, and more on the next one. Contract: Q14.
        """
        if where is not None and (state, group, name) != (None, None, None):
            raise TypeError(
                "page needs either where= or state, group and name: rota.DeadLetterFilter has its own group and name"
            )
        selected = arguments.job_filter(state, group, name) if where is None else causes.job_filter(where)
        most, first = arguments.count(limit, "limit"), arguments.after_id(after)
        if selected.group is None and (selected.name is not None or selected.error is not None):
            selected = selected._replace(last=self._engine.horizon(first))
        rows = self._engine.jobs(selected, most + 1, first)
        next = rows[most - 1].id if len(rows) > most else selected.last
        return snapshots.JobPage([self._record(row) for row in rows[:most]], next)

    def groups(self, *, paused: bool = False, limit: int = 100, after: str | None = None) -> list[Group]:
        """Return the groups that come after the one named ``after``, or only paused ones, ordered by name.

        On PostgreSQL, a queue with more than 10,000 groups has them in another order. Contract: Q14.
        """
        page = arguments.count(limit, "limit"), validation.optional_name(after, "after"), paused
        return [snapshots.group(row) for row in self._engine.groups(*page)]

    def explain(self, id: int | None = None, *, group: str | None = None) -> Explanation:
        """Return why a job, or the next job of a group, does not run. Contract: Q14."""
        if (id is None) == (group is None):
            raise TypeError("explain needs either the id of a job or group=")
        number = None if id is None else arguments.job_id(id)
        explain_input = self._engine.explain_input(number, validation.optional_name(group, "group"))
        if group is not None and explain_input.job is None and not explain_input.group_suspension:
            explain_input = explain_input._replace(job=self._find_waiting(group, explain_input.now))
        culprit = rules.find_culprit(explain_input.group_suspension)
        if culprit is not None:
            # It may have been purged or redriven since then.
            explain_input = explain_input._replace(culprit=self._engine.get(culprit))
        return snapshots.explanation(explain_input)

    def _find_waiting(self, group: str, now: int) -> JobRow | None:
        """Return the first job of a group that becomes ready, or one that runs if no job waits."""
        for state in _LIVE:
            selected = arguments.job_filter(state, group, None)
            if rows := self._engine.jobs(selected, _FEW, None):
                return min(rows, key=lambda row: (rules.is_expired(row.expires_at, now), row.run_at))
        return None

    def stats(self) -> QueueStats:
        """Count the jobs by state. Contract: Q14."""
        return snapshots.stats(self._engine.stats())

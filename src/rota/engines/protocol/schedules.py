"""What an engine does for schedules."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from rota.core.models import NewJob, ScheduleRow


class ScheduleEngine(Protocol):
    r"""The schedules of one store. What they mean is decided above the engine, which stores them and their jobs.

    ## S. Schedules

    `store.schedules.put(name, when, item, *, tz="UTC", missed="latest" | "all", within=None, overlap="allow" | "skip",
    jitter=0, tx=None)`; the item is `task.item(…)` or `rota.JobSpec(payload, queue=…, …)` and carries the options of
    `enqueue`; `when` is a cron expression (five fields, or `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly`), a
    number of seconds, or a `timedelta`. Also `get`, `list`, `pause`, `resume`, `run_now`, `next(name, n)`, `delete`.

    - **S1** A schedule lives in the store. Each of its instants (a *slot*) gives at most one job, however many workers
      run, crash or restart, and exactly one unless `missed`, `within`, `overlap` or a pause leaves it out. A worker
      enqueues the job and moves the schedule to its next slot in one commit, which succeeds only if the schedule still
      stands at the old slot. After the clock has gone back by more than an hour, schedules go on from the new time, so
      slots can come again.
    - **S2** Any running worker of the store does it, whatever its queues are (but see S4). There is no scheduler
      process and no leader. Without a worker nothing runs. Afterwards `missed="latest"` enqueues one job, for the
      newest slot that is due; `"all"` enqueues one for each, oldest first. `within=60` leaves out slots that are more
      than 60 seconds late.
    - **S3** Times of day (`30 2 * * *`) run once in each night: at the first 02:30 when the clocks go back, and at
      03:00 when there is no 02:30. Expressions with `*` in the minute or the hour follow real time: `0 * * * *` runs
      every hour. Numbers of seconds count from the first `put`, in real time. The job knows its slot in UTC
      (`job.headers["rota-slot"]`, `"2026-10-25T00:30:00Z"`), also when it is late or retried.
    - **S4** `put` with the same definition changes nothing, so code can declare its schedules at every start; it does
      not undo a pause. A changed definition applies from now on, and the last `put` wins. A schedule that the app
      declares (`app.schedule`) is advanced only by workers whose code declares it. So it ends when its
      `app.schedule(…)` call is deleted and the last old worker has stopped, and a rolling deployment does not switch it
      on and off. One that was `put` stays until it is deleted.
    - **S5** The manual clock drives schedules through years in a test.
    - **S6** Slots that pass during a pause are left out. `run_now` enqueues a job and moves no slot. `overlap="skip"`
      leaves out a slot while the schedule's last job is pending or processing. To run the jobs one after another
      instead, give the schedule a `group` in a queue with `max_running_per_group=1`. `jitter=30` delays each job by a
      random time of up to 30 seconds; its slot stays the same. An expression that never matches, or an unknown time
      zone, raises `ValueError`.
    """

    def read(self, name: str) -> tuple[int, ScheduleRow | None]:
        """Return the time and a schedule."""

    def page(self, limit: int, after: str | None) -> list[ScheduleRow]:
        """Return the schedules with a name above ``after``, ordered by name."""

    def upcoming(self, declared: Sequence[str], limit: int) -> tuple[int, list[ScheduleRow]]:
        """Return the time and the schedules that stand at the earliest slots, in this order.

        Paused ones are left out, and so are declared ones whose names are not among ``declared``.
        """

    def replace(
        self, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], *, wait: bool = True
    ) -> list[int] | None:
        """Replace a schedule and enqueue jobs into the queue of the new one, in one commit.

        Returns what ``enqueue_many`` would return for the jobs.

        ``old`` ``None``: there must be none yet, and there are no jobs. ``new`` ``None``: delete it. The new one gets
        another version and, if there are jobs, the last one as ``last_job``.

        Returns ``None`` and changes nothing if the schedule has another version than ``old``, or without ``wait`` if an
        open transaction has changed it. Contract: S1.
        """

"""Enqueues the jobs of schedules (section S)."""

from __future__ import annotations

from contextlib import suppress

from rota.client._sync.store import Store
from rota.core import rules
from rota.core import schedules as plans
from rota.core.models import ScheduleRow
from rota.core.notifier import queue_address
from rota.core.units import LIMIT, seconds
from rota.errors import EngineBusy, PayloadError, PayloadTooLarge
from rota.tasks.registry import Registry
from rota.worker.logs import DEBUG, WARNING, log

# How many schedules are read at once.
_PAGE = 50
# A worker looks at least so often, because a wake-up may be lost, and so soon again if another one was faster.
LONGEST_PAUSE, _AGAIN = 10.0, 0.5


class Scheduler:
    """Advances the schedules that are due, if this worker may (S2, S4)."""

    def __init__(self, registry: Registry, store: Store) -> None:
        self._registry = registry
        self._store = store
        self._core = store.session
        self._version = 0
        self._declared: list[str] = []
        self._latest = 2 * LIMIT
        """The latest time since the schedules were compared with the clock. At first, this is still to be done."""
        self._refused: dict[str, int] = {}
        """The versions of schedules whose jobs could not be enqueued. Each is logged once."""

    def run(self) -> float:
        """Enqueue jobs that are due. Return the number of seconds until the next slot, or 0 if more may be due."""
        self._declare()
        schedules, size = self._core.engine.schedules, _PAGE
        while True:
            now, rows = schedules.upcoming(self._declared, size)
            if now < self._latest - plans.CLOCK_STEP:
                self._follow_clock(now)
                continue
            self._latest = max(self._latest, now)
            due = [row for row in rows if row.next_at <= now]
            if not due:
                return min(seconds(rows[0].next_at - now), LONGEST_PAUSE) if rows else LONGEST_PAUSE
            if sum(self._advance(now, row) for row in due):
                return 0.0
            if len(due) < size:
                return _AGAIN
            # None of these can be advanced now, but those behind them can.
            size *= 2

    def _declare(self) -> None:
        """Store the schedules that the code declares, when the worker starts and after new declarations."""
        version = self._registry.version
        if version != self._version:
            declarations = self._registry.schedules()
            for declaration in declarations:
                queue = self._registry.queue_for(declaration.spec)
                try:
                    job = queue.context.new_job(declaration.spec)
                except (PayloadError, PayloadTooLarge) as error:
                    _warn(declaration.name, error)
                    continue
                plan = plans.make_spec(declaration.when, job, **declaration.options)
                self._store.schedules.put(declaration.name, declaration.when, declaration.spec, **declaration.options, declared=True)
            self._declared = [declaration.name for declaration in declarations]
            self._version = version

    def _follow_clock(self, now: int) -> None:
        """Let the schedules go on that a clock far ahead has moved on too far."""
        schedules, last = self._core.engine.schedules, None
        while rows := schedules.page(_PAGE, last):
            last = rows[-1].name
            # Another worker may have moved them on since this one has read the clock.
            now, _ = schedules.upcoming(self._declared, 1)
            for row in rows:
                # The time zone may not be known on this machine.
                with suppress(ValueError):
                    if change := plans.follow_clock(now, row):
                        schedules.replace(row.name, row, change.row, ())
        self._latest = now

    def _advance(self, now: int, row: ScheduleRow) -> bool:
        """Move a schedule on, and return whether this worker has done it."""
        engine = self._core.engine
        try:
            plan = plans.read_spec(row)
            is_running = False
            if plan.overlap == "skip" and row.last_job is not None:
                job = engine.queue(row.queue, {}).get(row.last_job)
                is_running = job is not None and rules.is_live(job, now)
            row_after, jobs = plans.advance(now, row, plan, self._core.rng.random, is_running=is_running)
            ids = engine.schedules.replace(row.name, row, row_after, jobs, wait=False)
        except (ValueError, EngineBusy) as error:
            # For example, the time zone is not known on this machine, or an open transaction has taken the key of the
            # job. The other schedules go on.
            if self._refused.get(row.name) != row.version:
                self._refused[row.name] = row.version
                _warn(row.name, error)
            return False
        if ids:
            self._core.notifier.wake(queue_address(row.queue))
            log(DEBUG, "schedule_advanced", schedule=row.name, jobs=len(ids))
        return ids is not None


def _warn(schedule: str, error: Exception) -> None:
    log(WARNING, "schedule_failed", schedule=schedule, error=error)

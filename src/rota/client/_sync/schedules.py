"""``Schedules``."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from rota.client import arguments, records
from rota.client._sync.queue import Queue
from rota.client.payloads import JSON
from rota.client.records import JobSpec, Schedule
from rota.client.session import Core
from rota.client.transaction_base import Tx, engine_transaction, refuse_bypass
from rota.core import rules, schedules, validation
from rota.core.models import ScheduleRow
from rota.core.notifier import WORKERS, queue_address
from rota.core.schedules import Change, Missed, Overlap, Plan
from rota.core.units import Duration, seconds
from rota.engines.protocol import Engine, EngineTransaction

_Page = list[Schedule]
_Instants = list[float]


class Schedules:
    """The schedules of a store. Any running worker of the store enqueues their jobs.

    Each call that changes something takes ``tx=``, like ``queue.enqueue``. Contract: S.
    """

    _asynchronous = False

    def __init__(self, core: Core) -> None:
        self._core = core

    def put(
        self,
        name: str,
        when: str | Duration,
        item: JobSpec[Any],
        *,
        tz: str = "UTC",
        missed: Missed = "latest",
        within: Duration | None = None,
        overlap: Overlap = "allow",
        jitter: Duration = 0,
        tx: Tx = None,
    ) -> None:
        """Create a schedule, or change the one with this name. The same definition again changes nothing.

        - ``when``: a cron expression with five fields, such as ``"0 7 * * mon-fri"``; ``"@hourly"``, ``"@daily"``,
          ``"@weekly"``, ``"@monthly"`` or ``"@yearly"``; or a number of seconds.
        - ``item``: the job, as ``task.item(…)`` returns it.
        - ``missed``: after a time without workers, run the ``"latest"`` job or ``"all"``.
        - ``within``: leave out jobs that are late by more than so many seconds.
        - ``overlap``: with ``"skip"``, leave out a job while the last one waits or runs.
        - ``jitter``: delay each job by a random time of up to so many seconds.

        Contract: S3, S4.
        """
        schedules.check_item(item)
        queue = Queue(self._core, item.queue or "default", rules.DEFAULT_JOB_OPTIONS)
        plan = schedules.make_plan(
            when,
            queue._from_item(item),
            tz=tz,
            missed=missed,
            within=within,
            overlap=overlap,
            jitter=jitter,
        )
        if plan.job.group is None:
            scope = queue._scope(tx)
            explain_input = scope.queue.explain_input(None, queue.name)
            if explain_input.options.transport:
                raise rules.missing_group(queue.name)
        self._put(name, queue.name, plan, tx)

    def _put(self, name: str, queue: str, plan: Plan, tx: Tx = None, *, declared: bool = False) -> None:
        checked = validation.name(name, "name")
        self._change(checked, partial(schedules.put, name=checked, queue=queue, plan=plan, declared=declared), tx)

    def pause(self, name: str, *, reason: str | None = None, tx: Tx = None) -> bool:
        """Enqueue nothing more until ``resume``, and return whether the schedule was active. Contract: S6."""
        pause = partial(schedules.pause, reason=rules.clean_error(reason, "reason"))
        return self._change(name, pause, tx) is not None

    def resume(self, name: str, *, tx: Tx = None) -> bool:
        """End a pause, and return whether there was one. What it left out is not made up for. Contract: S6."""
        return self._change(name, schedules.resume, tx) is not None

    def run_now(self, name: str, *, tx: Tx = None) -> int | None:
        """Enqueue a job now, also during a pause, and return its id, or ``None`` if there is no such schedule.

        The next slot stays the same. If another job has the key of the item, that one is returned. Contract: S6.
        """
        ids = self._change(name, schedules.run_now, tx)
        return abs(ids[-1]) if ids else None

    def delete(self, name: str, *, tx: Tx = None) -> bool:
        """Delete a schedule, and return whether there was one. Its jobs stay."""
        return self._change(name, schedules.delete, tx) is not None

    def _change(
        self, name: str, decide: Callable[[int, ScheduleRow | None], Change | None], tx: Tx
    ) -> list[int] | None:
        """Replace a schedule with what ``decide`` makes of it, and return the ids of new jobs.

        Returns ``None`` if there is nothing to change. If another call is faster, decide again.
        """
        validation.name(name, "name")
        engine: Engine | EngineTransaction = self._core.engine
        wake: Callable[[str], object] = self._core.notifier.wake
        if tx is None:
            refuse_bypass(self._core)
        else:
            engine, wake = engine_transaction(self._core, tx, asynchronous=self._asynchronous)
        while True:
            now, old = engine.schedules.read(name)
            change = decide(now, old)
            if change is None:
                return None
            ids = engine.schedules.replace(name, old, change.row, change.jobs)
            if ids is not None:
                wake(WORKERS if change.row is None or not ids else queue_address(change.row.queue))
                return ids

    # -- Inspection ----------------------------------------------------------------------------------------------------

    def get(self, name: str) -> Schedule | None:
        """Return a schedule."""
        engine = self._core.engine
        _, row = engine.schedules.read(validation.name(name, "name"))
        return None if row is None else self._schedule(row)

    def next(self, name: str, n: int = 1) -> _Instants:
        """Return the next ``n`` slots from now on, also of a paused schedule, or none if there is no such schedule.

        There are fewer if the next one would be after the year 9999, with which Python's calendar ends.
        """
        engine = self._core.engine
        now, row = engine.schedules.read(validation.name(name, "name"))
        found: _Instants = []
        if row is not None:
            next_slot = schedules.read_plan(row).slots(row.created_at)
            with suppress(OverflowError):
                for _ in range(arguments.count(n)):
                    now = next_slot(now)
                    found.append(seconds(now))
        return found

    def list(self, *, limit: int = 100, after: str | None = None) -> _Page:
        """Return schedules with names above ``after``, in order."""
        engine, page = self._core.engine, (arguments.count(limit, "limit"), validation.optional_name(after, "after"))
        return [self._schedule(row) for row in engine.schedules.page(*page)]

    def _schedule(self, row: ScheduleRow) -> Schedule:
        return records.schedule(row, self._core.codec or JSON)

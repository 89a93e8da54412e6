"""The calls of a queue for its dead letters. ``tools/make_sync.py`` writes their sync form."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from rota.client import arguments
from rota.client._async.job import AsyncJob
from rota.client.queue_base import QueueBase, causes
from rota.core import rules
from rota.core.models import JobFilter, Position, RedriveRow

if TYPE_CHECKING:
    from rota.client.causes import DeadLetterFilter, ErrorGroup, RedriveResult
    from rota.client.records import JobRecord
    from rota.core.rates import Rate

P = ParamSpec("P")
T = TypeVar("T")


class AsyncDeadLetters(QueueBase[AsyncJob]):
    """What a queue offers for its dead letters. Contract: D."""

    async def dead_letters(
        self, where: DeadLetterFilter | None = None, *, limit: int = 100, after: int | None = None
    ) -> list[JobRecord]:
        """Return dead jobs with ids above ``after``, lowest first. Contract: D1, D2."""
        page = arguments.count(limit, "limit"), arguments.after_id(after)
        return [self._record(row) for row in await self._alone.call(self._engine.jobs, causes.job_filter(where), *page)]

    async def failures(self, where: DeadLetterFilter | None = None, *, limit: int = 100) -> list[ErrorGroup]:
        """Group dead letters by the cause of their death, the most frequent one first. Contract: D2."""
        most = arguments.count(limit, "limit")
        return [
            causes.cause(row) for row in await self._alone.call(self._engine.failures, causes.job_filter(where), most)
        ]

    async def redrive(
        self,
        ids: Iterable[int] | None = None,
        *,
        where: DeadLetterFilter | None = None,
        limit: int | None = None,
        rate: Rate | str | float | None = None,
        dry_run: bool = False,
        position: Position = "original",
    ) -> RedriveResult:
        """Make dead letters pending again, the lowest ids first, at their old place or at the end.

        Pass ids, or ``where``: ``rota.DeadLetterFilter()`` means all of them. With a ``rate`` like ``"90/m"``, or ``50`` a second,
        they become ready one after the other. ``dry_run`` changes nothing, and returns what would happen. Contract: D3.
        """
        if (ids is None) == (where is None):
            raise TypeError(
                "redrive needs either ids or where=, and where=rota.DeadLetterFilter() means all dead letters"
            )
        place, most = arguments.position(position), None if limit is None else arguments.count(limit, "limit")
        pace = None if rate is None else arguments.pace(rate)
        # All are chosen before the first one runs, because it may soon be dead again.
        find = partial(self._find_dead, causes.job_filter(where), most)
        chosen = await find() if ids is None else arguments.job_ids(ids)[:most]
        start, rows = self._core.engine.now(), list[RedriveRow]()
        if pace is not None and chosen:
            start = max(start, await self._find_planned(chosen[0]))
        for first in range(0, len(chosen), rules.CLEANUP_LIMIT):
            part = chosen[first : first + rules.CLEANUP_LIMIT]
            if dry_run:
                rows += await self._alone.call(self._engine.foresee, part)
            else:
                following = chosen[first + len(part) :][:1]
                times = rules.spread(start, pace, first, len(part) + len(following))
                if times and following:
                    # If this redrive is cut off, its repetition goes on from here at the same rate.
                    await self._change(self._engine.plan, following[0], times.pop())
                rows += await self._change(self._engine.redrive, part, place, times)
        return causes.redriven(rows)

    async def _find_planned(self, job_id: int) -> int:
        """Return when a redrive that was cut off would have made this dead letter ready, or 0."""
        row = await self._alone.call(self._engine.get, job_id)
        # Only a job that has expired can die before its time.
        return 0 if row is None or row.reason == rules.EXPIRED else row.run_at

    async def _find_dead(self, selected: JobFilter, most: int | None) -> list[int]:
        """Return the ids of dead letters, the lowest first, and at most so many."""
        found: list[int] = []
        while most is None or len(found) < most:
            size = rules.COUNT_LIMIT if most is None else min(most - len(found), rules.COUNT_LIMIT)
            page = await self._alone.call(self._engine.find, selected, size, found[-1] if found else None)
            found += page
            if len(page) < size:
                break
        return found

    async def _change(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run an operation after which other jobs may be claimable."""
        scope = self._scope(None)
        result = await scope.call(operation, *args, **kwargs)
        if result:
            scope.wake(self._address)
        return result

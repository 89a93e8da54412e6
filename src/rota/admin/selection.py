"""Which jobs an action asks for, and which ones its plan has found."""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate, pairwise
from typing import get_args

from rota.model import rules
from rota.model.rows import JobRow, RowFilter, State
from rota.utils import units
from rota.utils.tracebacks import error_cause

_MAX_DECODED_BYTES = 4_000_000


@dataclass(frozen=True)
class Selection:
    """The jobs that match every field.

    Attributes:
        queue: The queue, or `None` for all of them.
        where: The filter. For retrying jobs, its fields about failures refer to the latest one.
        ids: Only these jobs. An outcome accounts for each of them.
        ignore_case: Match `where.error` in any case.
        as_of: The cut-off in microseconds: only jobs that had died, or else had been enqueued, by then.
        limit: Only this many jobs of each queue, oldest first.
    """

    queue: str | None
    where: RowFilter = field(default_factory=RowFilter)
    ids: tuple[int, ...] | None = None
    ignore_case: bool = False
    as_of: int | None = None
    limit: int | None = None

    @cached_property
    def engine_filter(self) -> RowFilter:
        """The part of the filter that engines apply. `accepts` does the rest."""
        if self.where.state != "dead":
            return self.where._replace(cause=None, error=None, since=None, until=None)
        return self.where._replace(error=None) if self.ignore_case else self.where

    @property
    def state(self) -> str | None:
        """The selected state, as an operator names it."""
        return self.where.waiting or self.where.state

    def in_order(self, ids: list[int]) -> list[int]:
        """Return some of the selected IDs in the order in which they were given, or else in ascending order."""
        wanted = set(ids)
        return [job_id for job_id in dict.fromkeys(self.ids or sorted(ids)) if job_id in wanted]

    def accepts(self, job: JobRow) -> bool:
        """Return whether a job that passed `engine_filter` is selected."""
        where = self.where
        if self.as_of is not None and (died_at(job) or job.enqueued_at) > self.as_of:
            return False
        if where == self.engine_filter:
            return True
        failed_at, error = (died_at(job), job.last_error or "") if job.state == "dead" else rules.latest_failure(job)
        cause = job.cause or error_cause(error)
        if self.ignore_case and where.error is not None:
            if not any(where.error.casefold() in text.casefold() for text in (error, cause)):
                return False
            where = where._replace(error=None)
        return job.state == "dead" or (job.attempts > 0 and rules.matches_failure(where, failed_at, error, cause))


@dataclass
class Scope:
    """Exactly what a plan covers.

    A time alone cannot say that. A job that was running when the plan was made can be pending by the time that it is
    confirmed, and a transaction can commit a job with an earlier timestamp.

    Attributes:
        jobs: Ascending job IDs, by queue and by the state that they were in.
        descendants: The other jobs that go along with them.
        last_death: When the last of the dead jobs died. One that has been redriven and died again is later.
    """

    jobs: dict[tuple[str, State], list[int]] = field(default_factory=dict)
    descendants: set[int] = field(default_factory=set)
    last_death: int = 0

    def ids(self, queue: str | None = None) -> list[int]:
        """Return the IDs of the jobs in one queue, or in all of them."""
        return sorted(job_id for (name, _), ids in self.jobs.items() if queue in (None, name) for job_id in ids)

    @property
    def queues(self) -> list[str]:
        """The queues that have jobs in the plan."""
        return sorted({name for name, _ in self.jobs})

    def encode(self) -> str:
        """Return a compact text for a form, so that any server process can carry out the plan."""
        jobs = [(queue, state, _gaps(ids)) for (queue, state), ids in self.jobs.items()]
        document = json.dumps([jobs, _gaps(self.descendants), self.last_death], separators=(",", ":"))
        return base64.urlsafe_b64encode(zlib.compress(document.encode())).decode()

    @classmethod
    def decode(cls, text: str) -> Scope:
        """Undo `encode`. The text needs no signature, because a scope can only narrow a selection."""
        try:
            data = zlib.decompressobj().decompress(base64.urlsafe_b64decode(text), _MAX_DECODED_BYTES)
            jobs, descendants, last_death = json.loads(data)
            by_state: Mapping[str, State] = {state: state for state in get_args(State)}
            return cls(
                {(str(queue), by_state[state]): _sums(gaps) for queue, state, gaps in jobs},
                set(_sums(descendants)),
                units.integer(last_death, "time", 0, 2**63 - 2),
            )
        except (ValueError, TypeError, KeyError, RecursionError, zlib.error):
            raise ValueError("the confirmed plan cannot be read: go back and start again") from None


def died_at(job: JobRow) -> int:
    """Return when a job was dead-lettered, or 0 if it is not dead."""
    return job.finished_at or 0 if job.state == "dead" else 0


def _gaps(ids: Iterable[int]) -> list[int]:
    return [later - earlier for earlier, later in pairwise([0, *sorted(ids)])]


def _sums(gaps: Iterable[int]) -> list[int]:
    return sorted({units.integer(job_id, "id", 1, 2**63 - 1) for job_id in accumulate(gaps)})

"""What an engine does to move a store, and the records that a store consists of on its way."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from rota._legacy.models import AuditRow, JobRow, ScheduleRow, When


class DumpedLimit(NamedTuple):
    """A limit that queues share."""

    name: str
    max_running: int | None
    rate: str | None


class DumpedQueue(NamedTuple):
    """A queue with those options of its line that are not the default."""

    name: str
    options: dict[str, Any]


class DumpedJob(NamedTuple):
    """A job on its way to another store."""

    queue: str
    row: JobRow
    """The new store gets it without a claim: a job whose claim has lapsed is pending."""
    key_until: int | None
    parked_until: int | None
    """Until then, a transport holds back its group (T4)."""
    turns: Sequence[tuple[int, int, int]]
    """Of the next job of a group: token, time and priority of the last claims in the group, the newest first (L2).

    There is one for each priority; a transport has only one, with the priority 0.
    """

    @property
    def kept_until(self) -> int | None:
        """When an ended job will be deleted, or ``None`` for never."""
        keep = self.row.keep_done if self.row.state == "done" else self.row.keep_dead
        return None if keep is None or self.row.finished_at is None else self.row.finished_at + keep


class DumpedKey(NamedTuple):
    """Which job has a key, and until when even if the job ends earlier (Q15)."""

    queue: str
    key: str
    job: int
    until: int | None


class DumpedStart(NamedTuple):
    """When a rate is free again, see ``rota.core.rules.full_at``."""

    queue: str
    """Empty for a limit that queues share."""
    name: str
    """The group or the shared limit. Empty for the queue itself."""
    full_at: int


class DumpedPause(NamedTuple):
    """A suspension of a group, or of a queue if the group is empty (L7)."""

    queue: str
    group: str
    since: int
    until: int | None
    reason: str | None


class DumpedBatch(NamedTuple):
    """A batch. ``callback`` is a JSON object, until the job is enqueued."""

    id: int
    name: str | None
    queue: str
    waits_for: When
    enqueued_at: int
    finished_at: int | None
    total: int
    callback_queue: str
    callback_id: int | None
    callback: str | None


class HeldJob(NamedTuple):
    """A job that a worker holds with a valid claim, and until when."""

    queue: str
    id: int
    worker_id: str
    until: int


MOVED: dict[str, type[Any]] = {
    "limit": DumpedLimit,
    "queue": DumpedQueue,
    "job": DumpedJob,
    "key": DumpedKey,
    "start": DumpedStart,
    "batch": DumpedBatch,
    "action": AuditRow,
    "schedule": ScheduleRow,
    "suspension": DumpedPause,
}
"""The kinds of records of which a store consists, in the order in which another one takes them."""


class DumpEngine(Protocol):
    r"""The contents of one store, to be written to another one as they are.

    ## M. Moving

    `rota copy --from URL --to URL` copies a store to an empty one, on any engine. `rota export` and `rota import` do
    the same with a file in between.

    - **M1** Everything that decides about a job arrives: jobs in all states with their ids, attempts, errors, results
      and keys, batches, schedules, options, limits, rates, suspensions, and what people have done. The new store hands
      out the jobs in the same order. Workers and their counts of the last hours do not move.
    - **M2** Meanwhile the old store hands out no jobs, and its schedules are paused. A job under a valid claim is
      copied after its claim has ended. One whose claim has lapsed arrives as pending, without the attempt that was
      lost. The old store keeps everything, so that it can go on.
    - **M3** The new store hands out nothing before it has everything, compared by counts and a checksum. It notes how
      far the copy is, in the same commit as the records. So a copy that was killed goes on when it is repeated, and
      copies nothing twice.
    - **M4** New ids begin 1,000,000,000 above those of the old store. Jobs that producers still write there can follow
      with their ids.
    """

    def note(self) -> str | None:
        """Return what was noted about a move."""

    def set_note(self, text: str | None) -> None:
        """Note something about a move."""

    def last_number(self) -> tuple[int, str]:
        """Return the last number of the counter (C10), and a mark for ``has_settled``."""

    def has_settled(self, mark: str) -> bool:
        """Return whether all transactions have ended that were open when ``last_number`` returned this mark."""

    def start_above(self, number: int) -> None:
        """Let the counter go on from at least this number."""

    def clear(self) -> None:
        """Delete everything but the counter, after a test."""

    def check_ids(self, partitions: Mapping[str, int], pages: Iterable[Sequence[DumpedJob]]) -> None:
        """Raise ``ValueError`` if jobs cannot keep their ids in queues with so many partitions (L12)."""

    def held_jobs(self, limit: int) -> list[HeldJob]:
        """Return the jobs under valid claims."""

    def read(
        self, kind: str, after: Sequence[Any] | None, above: int, last: int, limit: int
    ) -> tuple[list[Any], Sequence[Any] | None]:
        """Return the next records of a kind of ``MOVED``, and where to go on, or ``None`` at the end.

        ``after`` is where the last page ended. Jobs and batches have ids above ``above``, up to ``last``.
        """

    def write(self, kind: str, records: Sequence[Any], before: str | None, note: str) -> bool:
        """Store records as they are, and replace the note in the same commit.

        Returns ``False`` and changes nothing if the note is not the one ``before``, because another call was faster.
        """

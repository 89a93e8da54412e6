"""Error groups across queues."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from rota import AsyncStore, DeadLetterFilter
from rota.records import ErrorGroup

_MAX_GROUPS_PER_QUEUE = 100


class QueueError(NamedTuple):
    """An error group and its queue."""

    queue: str
    group: ErrorGroup
    worker_lost: bool
    """Whether the group's latest job died because its worker was lost."""
    task: str | None
    """The task of the group's latest job."""

    @property
    def title(self) -> str:
        """The exception type, or else the latest message. The group's own name has its numbers masked."""
        return self.group.error if self.group.error.isidentifier() else self.group.message or self.group.error

    @property
    def message(self) -> str:
        """The latest message, unless it is the title."""
        return "" if self.group.message == self.title else self.group.message


class ErrorReport(NamedTuple):
    """The largest error groups, and totals that include the others."""

    errors: list[QueueError]
    groups: int
    jobs: int
    capped: bool


async def load_errors(
    store: AsyncStore,
    queues: Iterable[str],
    where: DeadLetterFilter | None = None,
    *,
    retrying: bool = False,
    limit: int,
) -> ErrorReport:
    """Group the dead or the retrying jobs of several queues by error, largest group first."""
    groups: list[tuple[str, ErrorGroup]] = []
    capped = False
    for queue in queues:
        failures = await store.queue(queue).failures(where, retrying=retrying, limit=_MAX_GROUPS_PER_QUEUE)
        groups += [(queue, group) for group in failures]
        capped |= len(failures) == _MAX_GROUPS_PER_QUEUE or any(group.capped for group in failures)
    groups.sort(key=lambda pair: -pair[1].count)

    errors = []
    for queue, group in groups[:limit]:
        example = await store.queue(queue).get_job(group.example)
        errors.append(
            QueueError(queue, group, example is not None and example.worker_lost, example.name if example else None)
        )
    return ErrorReport(errors, len(groups), sum(group.count for _, group in groups), capped)

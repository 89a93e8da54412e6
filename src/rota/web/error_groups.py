"""Error groups across queues."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from rota import AsyncStore, DeadLetterFilter
from rota.client._async.failures import search_failures
from rota.client.conversions import QueueError
from rota.client.options import ALL
from rota.client.selection import Selection
from rota.records import ErrorGroup

_MAX_GROUPS_PER_QUEUE = 100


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
    """Group the dead or the retrying jobs of several queues by error, largest group first. Text matches in any case."""
    groups: list[tuple[str, ErrorGroup]] = []
    capped = False
    for queue in queues:
        if where is None or where.error is ALL:
            failures = await store.queue(queue).failures(where, retrying=retrying, limit=_MAX_GROUPS_PER_QUEUE)
        else:
            context = store.queue(queue).context
            selection = Selection.from_filter(context, where, ignore_case=True)
            failures = await search_failures(context, selection, retrying=retrying)
        groups += [(queue, group) for group in failures]
        capped |= len(failures) == _MAX_GROUPS_PER_QUEUE or any(group.capped for group in failures)
    groups.sort(key=lambda pair: -pair[1].count)

    errors = [
        QueueError.of(queue, group, await store.queue(queue).get_job(group.example)) for queue, group in groups[:limit]
    ]
    return ErrorReport(errors, len(groups), sum(group.count for _, group in groups), capped)

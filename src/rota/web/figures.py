"""What is computed from the numbers of the last minutes: how fast a queue is, and when it will be empty."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from rota.core.rules import COUNT_LIMIT
from rota.web.texts import span

if TYPE_CHECKING:
    from rota.client.records import MetricPoint

MINUTE = 60
GROWS = "grows"
# The rate and the change of the backlog are those of the last minutes.
_MINUTES = 5


class PerMinute(NamedTuple):
    """How many jobs ended in each of the last 60 minutes, oldest first. The last minute is the present one."""

    done: list[int]
    dead: list[int]


def per_minute(tallies: Iterable[MetricPoint], now: float) -> PerMinute:
    """Sort the tallies of a queue by minute."""
    found = PerMinute([0] * 60, [0] * 60)
    for tally in tallies:
        index = 59 - round(now // MINUTE - tally.at // MINUTE)
        if 0 <= index < 60:
            found.done[index] += tally.done
            found.dead[index] += tally.failed
    return found


def rate(done: Sequence[int], now: float) -> float:
    """Return how many jobs a minute were done lately.

    This is the average of the last five minutes and the present one. Minutes before the first job do not count, because
    the queue may just have begun to work.
    """
    recent = list(done[-_MINUTES - 1 :])
    while recent and not recent[0]:
        del recent[0]
    return sum(recent) / max(len(recent) - 1 + now % MINUTE / MINUTE, 1)


def empty_in(ready: int, rate: float, backlogs: Sequence[MetricPoint], now: float) -> str | None:
    """Return in what time a queue will be empty, such as ``6 min``, or ``None`` if that is not known.

    ``backlogs`` are those of this queue, oldest first. Behind more jobs than were counted, the time is a lower bound:
    how long the counted ones take if no others come.
    """
    if not ready:
        return None
    left = ready / rate * MINUTE if rate else math.inf
    if ready >= COUNT_LIMIT:
        return f"> {span(left)}" if rate else None
    if left < MINUTE:
        # These jobs are no backlog. They come and go.
        return span(max(round(left), 1))
    earlier = next((one for one in backlogs if now - one.at <= (_MINUTES + 1) * MINUTE), None)
    if earlier is None or earlier.ready is None or now - earlier.at < MINUTE:
        return None
    if ready > earlier.ready:
        return GROWS
    if not rate or ready == earlier.ready:
        return None
    # If there were more jobs than were counted, more of them are gone.
    bound = "< " if earlier.ready >= COUNT_LIMIT else ""
    return bound + span(ready * (now - earlier.at) / (earlier.ready - ready))

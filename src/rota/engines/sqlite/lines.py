"""Queues and their options, as operations need them, and the counter of ids and tokens."""

from __future__ import annotations

import json
from functools import lru_cache
from typing import Any, NamedTuple

from rota.core import rates, rules
from rota.core.models import QueueOptions
from rota.core.rates import Rate
from rota.engines.base.statements import Statement, Steps

NO_LIMIT = 2**62

READ_COUNTER = Statement("SELECT value FROM rota_counter")
SET_COUNTER = Statement("UPDATE rota_counter SET value = ?", False)


def is_paused(now: str) -> str:
    """Return SQL for whether a queue or group is paused. A suspension that has ended counts as none (L7)."""
    return f"paused_at IS NOT NULL AND (paused_until IS NULL OR paused_until > {now})"


def pause(table: str) -> Statement:
    """Return a statement with the time, end, reason and number. A suspension that is replaced keeps its beginning."""
    return Statement(
        f"""UPDATE {table} SET paused_at = iif({is_paused("?1")}, paused_at, ?1), paused_until = ?2,
            suspension_reason = ?3 WHERE id = ?4""",
        False,
    )


PAUSE_QUEUE, PAUSE_GROUP = pause("rota_queues"), pause("rota_groups")


class Line(NamedTuple):
    """A queue and its options."""

    queue: int
    options: QueueOptions
    limit: int
    """How many jobs of a group may run at the same time."""
    ordered: bool
    transport: bool
    limits: str
    """A JSON list with the keys of its limits, or an empty text if it has none."""
    group_rate: Rate | None


class Handle:
    """A queue by its name, with the options of the line that were named when it was opened."""

    __slots__ = ("known", "name", "named")

    def __init__(self, name: str, named: dict[str, Any]) -> None:
        self.name = name
        self.named = named
        self.known: tuple[int, str, Line] | None = None
        """The row that an operation of this handle found or stored last, and the line that it describes."""

    def line(self, number: int, text: str) -> Line | None:
        """Return the line that a stored row describes, if it is the row that this handle knows."""
        known = self.known
        return known[2] if known is not None and known[0] == number and known[1] == text else None


@lru_cache(1_000)
def read_line(number: int, text: str) -> Line:
    """Return the line that a stored row describes."""
    options = rules.resolve_options(named_options(text))
    keys = rules.limit_keys(str(number), options)
    return Line(
        number,
        options,
        options.max_running_per_group or NO_LIMIT,
        options.ordered,
        options.transport,
        json.dumps(keys) if keys else "",
        None if options.rate_per_group is None else rates.parse(options.rate_per_group),
    )


def named_options(text: str) -> dict[str, Any]:
    """Return the stored options that are not the default."""
    return {option: value for option, value in json.loads(text).items() if value is not None}


def last_number(now: int) -> Steps[int]:
    """Return the newest number of a job or another record (C10)."""
    ((number,),) = yield READ_COUNTER, ()
    found: int = number
    return found


def take_number() -> Steps[int]:
    """Draw the next number for a job or another record (C10)."""
    # An UPDATE with RETURNING takes more time than these two.
    ((value,),) = yield READ_COUNTER, ()
    number: int = value + 1
    yield SET_COUNTER, (number,)
    return number

"""Arguments of stores and queues, checked and in the units of the engines (C2, C6)."""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, get_args

from rota.core import rates, rules, units, validation
from rota.core.models import JobFilter, JobOptions, OnDead, PauseScope, Position, QueueOptions, State
from rota.core.units import Duration

# What a signed 64-bit column holds.
_MAX_ID = 2**63 - 1
# Each job in memory keeps its stamp, so equal stamps are the same object.
_shared_stamp = lru_cache(maxsize=256)(JobOptions)


def stamp(
    default: JobOptions,
    *,
    visibility: Duration | None = None,
    max_attempts: float | None = None,
    backoff: Duration | None = None,
    keep_done: Duration | None = None,
    keep_dead: Duration | None = None,
) -> JobOptions:
    """Return the default with the options that are given (Q1)."""
    return _shared_stamp(
        visibility=default.visibility if visibility is None else units.positive(visibility, "visibility"),
        max_attempts=default.max_attempts if max_attempts is None else _attempts(max_attempts),
        backoff=default.backoff if backoff is None else units.not_negative(backoff, "backoff"),
        keep_done=default.keep_done if keep_done is None else units.not_negative(keep_done, "keep_done"),
        keep_dead=default.keep_dead if keep_dead is None else units.not_negative(keep_dead, "keep_dead"),
    )


def _attempts(value: float) -> int | None:
    return None if value == math.inf else units.integer(value, "max_attempts", 1, 2**31 - 1)


def queue_options(**options: Any) -> dict[str, Any]:
    """Return the options of a line that are given (L9)."""
    return {option: _line_option(option, value) for option, value in options.items() if value is not None}


def line_changes(options: dict[str, Any]) -> dict[str, Any]:
    """Return options to change, where ``None`` means the default."""
    return {option: None if value is None else _line_option(option, value) for option, value in options.items()}


def _line_option(option: str, value: Any) -> Any:
    if option == "ordered":
        if not isinstance(value, bool):
            raise TypeError(f"ordered must be True or False, got {value!r}")
        return value
    if option in ("max_running", "max_running_per_group"):
        return units.integer(value, option, 1, 2**31 - 1)
    if option == "partitions":
        return units.integer(value, option, 1, rules.MAX_PARTITIONS)
    if option in ("rate", "rate_per_group"):
        return rates.to_text(value, option)
    if option == "limits":
        if isinstance(value, str) or not isinstance(value, Iterable):
            raise TypeError(f"limits must be several names, got {value!r}: write [{value!r}]")
        return sorted({validation.name(name, "limit") for name in value})
    if option == "on_dead":
        return one_of(value, option, get_args(OnDead))
    known = ", ".join(name for name in QueueOptions._fields if name != "transport")
    raise TypeError(f"{option!r} is no option of a queue's line, which are {known}")


def pause(value: PauseScope | None) -> PauseScope | None:
    """Return what a job that is retried or released also pauses (R4)."""
    return None if value is None else one_of(value, "pause", get_args(PauseScope))


def pace(rate: Any) -> rates.Rate:
    """Return how fast redriven jobs become ready. A number means so many a second (D3)."""
    if isinstance(rate, int | float) and not isinstance(rate, bool):
        if not 0 < rate <= 10_000:
            raise ValueError(f"rate must be more than 0 and at most 10,000 jobs a second, got {rate!r}")
        return rates.Rate(int(rate)) if rate == int(rate) else rates.Rate(1, per=1 / rate)
    return rates.parse(rates.to_text(rate, "rate"))


def one_of(value: Any, name: str, accepted: tuple[str, ...]) -> Any:
    """Return the value if it is one of the accepted texts."""
    if value not in accepted:
        raise ValueError(f"{name} must be one of {', '.join(map(repr, accepted))}, got {value!r}")
    return value


def job_filter(state: State | None, group: str | None, name: str | None = None) -> JobFilter:
    """Return the filter of ``jobs`` and ``purge``."""
    return JobFilter(
        state=None if state is None else one_of(state, "state", get_args(State)),
        group=validation.optional_name(group, "group"),
        name=validation.optional_name(name, "name"),
    )


def job_id(value: int, name: str = "id") -> int:
    """Return the id, or -1, which no job has, for a number that an engine cannot store."""
    number = units.integer(value, name)
    return number if 0 <= number <= _MAX_ID else -1


def job_ids(values: Iterable[int]) -> list[int]:
    """Return different ids, lowest first."""
    if isinstance(values, int | str):
        raise TypeError(f"ids must be several job ids, got {values!r}: write [{values!r}]")
    return sorted({job_id(value) for value in values} - {-1})


def after_id(value: int | None) -> int | None:
    """Return the last id of the page before."""
    return None if value is None else max(-1, min(units.integer(value, "after"), _MAX_ID))


def count(value: int, name: str = "n") -> int:
    """Return how many jobs a call may return. Numbers below zero mean none (C6)."""
    # Below the largest number, because a page asks for one job more.
    return max(0, min(units.integer(value, name), _MAX_ID - 1))


def position(value: Position) -> Position:
    """Return where ``redrive`` puts jobs (D3)."""
    checked: Position = one_of(value, "position", get_args(Position))
    return checked

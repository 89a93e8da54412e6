"""Encodes structured arguments for the SQL functions.

They travel as text, so that statements work with any driver, whatever adapters an application has registered.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from rota.errors import PayloadTooLarge

JSON = "%s::text::json"
"""The placeholder for the result of `to_json`."""
BIGINTS = "%s::text::bigint[]"
"""The placeholder for the result of `to_bigints`."""

MAX_CALL_BYTES = 1023 * 1024 * 1024
"""The server closes the connection on a message of 1 GiB. The margin is for the statement and its small arguments."""

WHOLE_QUEUE = ""
"""The group name under which a queue's own pause is stored."""

type InjectedClock = Callable[[], int | None]
"""Returns the `p_now` argument: the time of an injected clock, or `None` to use the server's."""

to_json = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode


class Handle(Protocol):
    """The queue that an operation works on."""

    name: str
    now: InjectedClock
    in_transaction: bool
    """Whether the operation is part of a transaction, which may hold its locks for a long time."""


def check_call_size(size: int) -> None:
    """Refuse a call that the server would not read, since the lost connection would look like an unknown outcome."""
    if size > MAX_CALL_BYTES:
        raise PayloadTooLarge(
            f"one call can send PostgreSQL at most {MAX_CALL_BYTES} bytes, but this one has {size} or more, so nothing "
            "was changed: split it into several calls"
        )


def to_bigints(values: Iterable[int]) -> str:
    """Encode integers as an array literal."""
    return "{" + ",".join(map(str, values)) + "}"


def without_nulls(fields: dict[str, Any]) -> dict[str, Any]:
    """Drop the fields that are `None`."""
    return {name: value for name, value in fields.items() if value is not None}


def column_list(names: Iterable[str]) -> str:
    """Return quoted column names for a select list."""
    return ", ".join(f'"{name}"' for name in names)

"""The record of which queue limits came from a worker's code, so that a later release can remove them.

An entry is stored as the pause of a group in the internal queue, with the limit's value as its reason. A pause is the
one thing that every engine can replace atomically, that an export carries, and that older releases leave alone. They
would reject an unknown queue option.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

from rota.model.rows import GroupRow

OPTIONS = ("max_running", "max_running_per_group", "rate", "rate_per_group", "limits")
REMOVED = "removed"
"""Replaces the value of a limit that a worker has removed."""

Entries = dict[tuple[str, str], str]
"""Encoded values by queue and option."""


def group_name(queue: str, option: str) -> str:
    """Return the group whose pause is an option's entry."""
    return f"{option} {queue}"


def encode(value: object) -> str:
    """Return an option's value as an entry has it."""
    return json.dumps(value)


def parse(groups: Iterable[GroupRow]) -> Entries:
    """Return the entries among the internal queue's groups."""
    entries = {}
    for group in groups:
        option, _, queue = group.name.partition(" ")
        if option in OPTIONS and group.pause is not None and group.pause.reason is not None:
            entries[queue, option] = group.pause.reason
    return entries

"""The record of which queue limits came from a worker's code, so that a later release can remove them.

An entry is a note in `Engine.notes`, with the limit's value.
"""

from __future__ import annotations

import json

OPTIONS = ("max_running", "max_running_per_group", "rate", "rate_per_group", "limits")
NOTE_RANGE = min(OPTIONS), f"{max(OPTIONS)}!"
"""The names of all entries sort between these."""
REMOVED = "removed"
"""Replaces the value of a limit that a worker has removed."""


def note_name(queue: str, option: str) -> str:
    """Return the name of an option's entry."""
    return f"{option} {queue}"


def encode(value: object) -> str:
    """Return an option's value as an entry has it."""
    return json.dumps(value)

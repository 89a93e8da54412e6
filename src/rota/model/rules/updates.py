"""Which jobs an update may change or move."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from operator import attrgetter

from rota.model.rows import JobRow, JobUpdate

VERSION_FIELDS = ("state", "attempts", "releases", "finished_at", "payload", "priority", "run_at", "max_attempts")
"""What an update compares. A job that was claimed and is pending again differs in its counters or its ready time."""

_version = attrgetter(*VERSION_FIELDS)


def is_unchanged(read: JobRow, stored: JobRow | None) -> bool:
    """Return whether a pending or dead job is still as it was read."""
    return stored is not None and stored.state in ("pending", "dead") and _version(stored) == _version(read)


def whole_groups(updates: Sequence[JobUpdate], count_live: Callable[[str], int]) -> list[JobUpdate]:
    """Drop the updates that would move a job away from a live job of its ordered group."""
    leaving = Counter(update.job.group for update in updates if update.job.state == "pending")
    groups = {update.job.group for update in updates}
    split = {group for group in groups if group is not None and count_live(group) > leaving[group]}
    return [update for update in updates if update.job.group not in split]

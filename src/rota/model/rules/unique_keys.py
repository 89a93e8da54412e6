"""What an enqueue does when another job holds its unique key."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal, NamedTuple

from rota.errors import DuplicateJob
from rota.model.rows import NewJob

BARE_ID_PATTERN = "^(-?[0-9]+([.][0-9]+)?|[0-9a-fA-F]{8}(-?[0-9a-fA-F]{4}){4}[0-9a-fA-F]{8})$"
"""A number or a UUID. Such a key does not say what it is for, so two tasks can pick the same one by accident."""
_BARE_ID = re.compile(BARE_ID_PATTERN)

ConflictAction = Literal["return", "replace", "displace"]


class KeyConflict(NamedTuple):
    """What is known about the job that holds a new job's key."""

    id: int
    name: str | None
    group: str | None
    """The name and the group are stored with the key, which can outlive its job. Keys from Rota 0.1.0 have neither."""
    is_cancelling: bool = False
    is_replaceable: bool = False
    """Whether it is waiting, has the new job's name, and has no batch or checkpoints, which would carry over."""
    is_followed: bool = False
    """Whether a later job waits behind it in its ordered group."""


def guard_key(job: NewJob, aliases: Sequence[str] = ()) -> NewJob:
    """Keep another task's job from counting as this one's duplicate, if their key is a bare ID."""
    if job.name is None or job.unique_key is None or not _BARE_ID.fullmatch(job.unique_key):
        return job
    return job._replace(holder_names=(job.name, *aliases))


def conflict_action(queue: str, new: NewJob, holder: KeyConflict, *, is_transport: bool) -> ConflictAction:
    """Apply a new job's `on_conflict`.

    Returns:
        `"return"` to store nothing, `"replace"` to give the holder the new payload and times, or `"displace"` to take
        the key from the holder and store the new job, because a replacement would overtake a job of its group.

    Raises:
        DuplicateJob: If the enqueue is refused.
    """
    is_other_task = new.holder_names is not None and holder.name not in (None, *new.holder_names)
    is_foreign = is_other_task or (is_transport and holder.group not in (None, new.group))
    if not (is_foreign or holder.is_cancelling):
        if new.on_conflict == "return":
            return "return"
        if new.on_conflict == "replace" and holder.is_replaceable:
            return "displace" if holder.is_followed else "replace"
    raise DuplicateJob(queue, new.unique_key or "", holder.id, is_foreign=is_foreign)

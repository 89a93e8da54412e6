"""What a task's handle knows about where its job is."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass


@dataclass(slots=True)
class Trail:
    """Leads to a job that may have been routed or moved to another queue. `_async/following.py` follows it."""

    queue: str
    """Where the job was last seen, or is expected."""
    names: Sequence[str] | None
    """The names of the job's task, if they are known."""
    declared_queues: Callable[[], list[str]]
    """Returns the app's queues, in which an uncommitted job may be."""
    is_trusted: bool
    """Whether the ID comes from an enqueue. Any other may be that of another task's job, and has to be checked."""
    is_pinned: bool
    """Whether the application has named the queue. It may rely on that, for example to keep its tenants apart."""
    is_cancelled: bool = False
    """A cancelled job leaves no record, so only the handle that cancelled it can say why it is gone."""

    def has_name(self, name: str | None) -> bool:
        """Return whether a job of this name belongs to the task."""
        return self.names is None or name in self.names

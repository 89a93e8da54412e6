"""A run's copy of its job's checkpoints."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping

from rota.model.checkpoints import MAX_BYTES, UNTIL_PREFIX, label
from rota.tasks.workflows.definitions import UsageError


class Progress:
    """The checkpoints that a run has read or written, and those that it has yet to write.

    Attributes:
        stored: The job's checkpoints by name, once `is_loaded`.
        unsaved: Checkpoints that the next step or wait must store before it starts, such as a failure that the
            workflow has caught. If no step or wait follows, they are not saved, so a redrive can retry the step.
        has_saved: Whether this run has committed a checkpoint.
        received: The keys of the signals that `receive` has returned in this run.
    """

    def __init__(self, on_commit: Callable[[], None]) -> None:
        self.stored: dict[str, str] = {}
        self.is_loaded = False
        self.unsaved: dict[str, str] = {}
        self.has_saved = False
        self.received: set[str] = set()
        self._on_commit = on_commit
        self._size = 0
        self._lock = threading.Lock()

    def record_loaded(self, values: Mapping[str, str]) -> None:
        """Add checkpoints that were read from the store."""
        with self._lock:
            for key, value in values.items():
                self.stored.setdefault(key, value)
            self._size = sum(_counted_size(key, value) for key, value in self.stored.items())

    def check_size(self, key: str, value: str) -> None:
        """Refuse a checkpoint that would make the job too expensive to resume."""
        if self._size_with(key, value) > MAX_BYTES:
            raise UsageError(
                f"{label(key)} takes the job's checkpoints over {MAX_BYTES >> 20} MiB: return references to large data"
            )

    def record_saved(self, key: str, value: str) -> None:
        """Add a checkpoint that has been committed."""
        with self._lock:
            self._size = self._size_with(key, value)
            self.stored[key] = value
        self.has_saved = True
        self._on_commit()

    def _size_with(self, key: str, value: str) -> int:
        return self._size + _counted_size(key, value) - _counted_size(key, self.stored.get(key, ""))

    def unseen_signals(self) -> list[str]:
        """Return the keys of the signals that a sleep has waited for, and that no sleep or `receive` has reported."""
        stored = self.stored.copy()
        awaited = {value for name, value in stored.items() if name.startswith(UNTIL_PREFIX) and value}
        reported = {value for name, value in stored.items() if name.startswith("sleep:")}
        return sorted(awaited - reported - self.received)


def _counted_size(key: str, value: str) -> int:
    # Signals are limited as they are sent. If they counted here, senders could leave the workflow no room for a step.
    return 0 if key.startswith("signal:") else len(value.encode())

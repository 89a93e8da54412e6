"""Small named values that Rota keeps for itself: declared limits, consumers' marks and schedules' runs.

A note is stored as the pause of a group in the internal queue, with its value as the reason. Every engine can replace a
pause atomically and let it expire, and an export carries it. Rota 0.2.0 reads and writes the same records, so they
cannot move to a table of their own while it may share the store.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from rota.model import rules
from rota.model.rows import Note

if TYPE_CHECKING:
    from rota.engines.protocol import Calls, QueueEngine


class Notes:
    """The notes of one store. See `Engine.notes`."""

    def __init__(self, internal_queue: QueueEngine) -> None:
        self._queue = internal_queue

    def get(self, name: str) -> Note | None:
        """Return a note, unless it is missing or has expired."""
        pause = self._queue.explain_input(None, name).group_pause
        return None if pause is None else Note(pause.reason, pause.since)

    def between(self, after: str, before: str) -> dict[str, Note]:
        """Return the notes whose names sort between these two."""
        notes = {}
        while after < before and (groups := self._queue.groups(rules.CHUNK_SIZE, after, True)):
            for group in groups:
                if group.name < before and group.pause is not None:
                    notes[group.name] = Note(group.pause.reason, group.pause.since)
            after = groups[-1].name
        return notes

    def put(self, name: str, value: str | None, until: int | None = None) -> None:
        """Create or replace a note, which expires at `until`."""
        self._queue.pause(name, value, until)

    def putting(self, name: str, value: str | None, until: int | None, *, replace: bool) -> Calls[None]:
        """Like `put`, for `Engine.pipeline`. Without `replace`, a note that is found first stays as it is."""
        if replace or (yield self._queue.explain_input, (None, name)).group_pause is None:
            yield self._queue.pause, (name, value, until)

    def delete(self, name: str) -> None:
        """Delete a note, if it exists."""
        self._queue.resume(name)

    def prune(self) -> None:
        """Free some of the expired notes. No worker sweeps them, so their writers must call this."""
        self._queue.prune()

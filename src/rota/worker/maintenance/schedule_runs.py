"""Records the outcomes of scheduled jobs. See `rota.model.schedule_runs`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress

from rota.engines.protocol import Calls, Engine
from rota.errors import RotaError
from rota.model.schedule_runs import NOTE_PREFIX, RETENTION, SCHEDULE_HEADER
from rota.worker.execution import Execution

_KEY = re.compile(rf'"{SCHEDULE_HEADER}": ?"([0-9a-f]{{16}})"')


class ScheduleRuns:
    """Collects outcomes in the completer's thread, for the reporter's to store."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._notes = engine.notes
        self._unstored: dict[str, int | None] = {}
        """The time of each schedule's latest success, or `None` if it has only had failures."""

    def on_settled(self, queue: str, executions: Sequence[Execution]) -> None:
        """Note the outcomes of the jobs that came from a schedule."""
        for execution in executions:
            headers = execution.claim.headers
            if headers and SCHEDULE_HEADER in headers and (match := _KEY.search(headers)):
                if execution.outcome == "ack":
                    self._unstored[match[1]] = self._engine.now()
                elif execution.outcome != "release":
                    self._unstored.setdefault(match[1], None)

    def store(self) -> None:
        """Store what has been noted. Whatever fails is kept for the next call."""
        if writes := [self._write(*self._unstored.popitem()) for _ in range(len(self._unstored))]:
            self._engine.pipeline(writes)
            with suppress(RotaError):
                self._notes.prune()

    def _write(self, key: str, success_at: int | None) -> Calls[None]:
        value, until = None if success_at is None else str(success_at), self._engine.now() + RETENTION
        try:
            yield from self._notes.putting(NOTE_PREFIX + key, value, until, replace=value is not None)
        except RotaError:
            if self._unstored.get(key) is None:
                self._unstored[key] = success_at

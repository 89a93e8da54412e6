"""Channels (X6): notifications stay in the database for a minute, for listeners to read."""

from __future__ import annotations

from rota.core.clock import wall_clock
from rota.core.units import MICROSECONDS
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.queue import Runner

KEPT = 60 * MICROSECONDS
_PAGE = 1_000

# Each notification deletes more old ones than it adds.
FORGET = Statement(
    """DELETE FROM rota_notifications WHERE id IN (SELECT id FROM rota_notifications ORDER BY id LIMIT 100)
        AND at <= ?""",
    False,
)
NOTIFY = Statement("INSERT INTO rota_notifications (channel, at, payload) VALUES (?, ?, ?)", False)
NEWEST = Statement("SELECT coalesce(max(id), 0) FROM rota_notifications")
AFTER = Statement(f"SELECT id, payload FROM rota_notifications WHERE channel = ? AND id > ? ORDER BY id LIMIT {_PAGE}")


def notify(now: int, channel: str, payload: str | None) -> Steps[None]:
    """Store a notification and forget the old ones."""
    # How long it is kept is a matter of real time, so a clock that a test moves must not delete it.
    at = wall_clock()
    yield FORGET, (at - KEPT,)
    yield NOTIFY, (channel, at, payload)


def find_newest(now: int) -> Steps[int]:
    """Return the id after which a new listener reads."""
    ((newest,),) = yield NEWEST, ()
    number: int = newest
    return number


def read_after(now: int, channel: str, last: int) -> Steps[list[tuple[int, str | None]]]:
    """Return some notifications of a channel after an id."""
    rows: list[tuple[int, str | None]] = yield AFTER, (channel, last)
    return rows


class TableSubscription:
    """A listener that reads the notifications in the database."""

    def __init__(self, runner: Runner, channel: str) -> None:
        self._runner = runner
        self._channel = channel
        self._last = runner.read(find_newest)

    def take(self) -> list[str | None]:
        """Return the payloads that have arrived since the last call, oldest first."""
        taken: list[str | None] = []
        while rows := self._runner.read(read_after, self._channel, self._last):
            self._last, _ = rows[-1]
            taken += [payload for _, payload in rows]
        return taken

    def close(self) -> None:
        """Do nothing: a listener holds nothing."""

"""Publish/subscribe channels, backed by a table of recent notifications."""

from rota.engines.sqlite.database import Database, DatabaseRunner
from rota.utils.clock import wall_clock
from rota.utils.units import SECOND

RETENTION = 60 * SECOND


def notify(db: Database, channel: str, payload: str | None) -> None:
    """Store a notification and prune a few old ones."""
    # Use real time, so that advancing a test's clock does not drop unread notifications.
    sent_at = wall_clock()
    db.execute(
        """DELETE FROM rota_notifications
        WHERE id IN (SELECT id FROM rota_notifications ORDER BY id LIMIT 100) AND sent_at <= :cutoff""",
        cutoff=sent_at - RETENTION,
    )
    db.insert("rota_notifications", channel=channel, sent_at=sent_at, payload=payload)


class SqliteSubscription:
    """Receives the notifications sent to a channel from now on."""

    def __init__(self, executor: DatabaseRunner, channel: str) -> None:
        self._executor = executor
        self._channel = channel
        self._last_id: int = executor.read(lambda db: db.scalar("SELECT max(id) FROM rota_notifications")) or 0

    def take(self) -> list[str | None]:
        rows = self._executor.read(self._unread)
        if rows:
            self._last_id, _ = rows[-1]
        return [payload for _, payload in rows]

    def close(self) -> None:
        """Do nothing: a subscription holds no resources."""

    def _unread(self, db: Database) -> list[tuple[int, str | None]]:
        return db.all(
            "SELECT id, payload FROM rota_notifications WHERE channel = :channel AND id > :after ORDER BY id",
            channel=self._channel,
            after=self._last_id,
        )

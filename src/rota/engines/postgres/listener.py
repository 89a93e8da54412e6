"""Receives notifications (LISTEN).

While it listens it shares an advisory lock, which shows senders that a process listens. The lock belongs to the
session of the server, so it ends with the listener, even if the process crashes.
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any

import psycopg

from rota.core.clock import wall_clock
from rota.engines.base import driving, listener
from rota.engines.postgres.sessions import Session
from rota.errors import EngineUnavailable

if TYPE_CHECKING:
    from rota.engines.postgres.notifier import PostgresWakeups

# The first number of our advisory locks. The second one is a hash of the schema.
LISTENER_LOCK = int.from_bytes(b"rotb", "big")

# The listener notifies itself, and must receive that within so many seconds. Behind a pooler it does not.
_OWN_NOTIFICATION_LIMIT = 2.0


class Listener(listener.Listener):
    """Receives the notifications for one engine."""

    name, driver_error = "rota-postgres-listener", psycopg.Error
    notifier: PostgresWakeups

    def subscribe(self, session: Session) -> None:
        self._ask(session, f'LISTEN "{self.notifier.channel}"')
        # Another connection notifies this process. A pooler in transaction mode does not pass it on.
        mark = f"t{secrets.token_hex(8)}"
        self.notifier.notify_listener(mark)
        if not self.receives(session, mark, _OWN_NOTIFICATION_LIMIT):
            advice = "name the server's own address with listen_url=, or open the store with notify=False"
            text = f"notifications do not arrive, as behind a pooler in transaction mode, so workers poll: {advice}"
            self.notifier.warn_once(text)
            raise EngineUnavailable(text, lasting=True)
        self._ask(session, f"SELECT pg_advisory_lock_shared({LISTENER_LOCK}, {self.notifier.lock_key})")

    def receive(self, session: Session, seconds: float) -> list[str]:
        texts = []
        for text in session.notifications(seconds):
            texts.append(text)
            self.notifier.receive(text)
        return texts

    def test(self, session: Session) -> None:
        """Ask for the server's time, which also corrects what the engine knows of its clock."""
        asked_at = wall_clock()
        result = self._ask(session, "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint")
        engine = self.notifier.engine()
        if engine is not None:
            engine.set_clock(asked_at, int(result.get_value(0, 0)))

    def _ask(self, session: Session, text: str) -> Any:
        return driving.run_within(session.send(text.encode()), listener.PATIENCE)

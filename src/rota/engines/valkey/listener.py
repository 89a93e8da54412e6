"""Receives the messages of the server."""

from __future__ import annotations

from typing import TYPE_CHECKING

import hiredis

from rota.engines.base import listener
from rota.engines.valkey.sessions import LostConnection, Session

if TYPE_CHECKING:
    from rota.engines.valkey.notifier import ValkeyWakeups


class Listener(listener.Listener):
    """Receives the messages for one engine."""

    name, driver_error = "rota-valkey-listener", hiredis.ReplyError
    notifier: ValkeyWakeups

    def subscribe(self, session: Session) -> None:
        self._call(session, b"psubscribe", "PSUBSCRIBE", "rota:*")

    def test(self, session: Session) -> None:
        self._call(session, b"pong", "PING")

    def _call(self, session: Session, answer: bytes, *command: str) -> None:
        """Send a command. Its answer comes among the messages."""
        session.post(command)
        if not self.receives(session, answer, listener.PATIENCE):
            raise LostConnection(f"no answer for {listener.PATIENCE} seconds")

    def receive(self, session: Session, seconds: float) -> list[bytes]:
        messages = session.messages(seconds)
        for message in messages:
            if isinstance(message, hiredis.ReplyError):
                raise message
            if message[0] == b"pmessage":
                self.notifier.receive(*(part.decode(errors="replace") for part in message[2:]))
        return [message[0] for message in messages]

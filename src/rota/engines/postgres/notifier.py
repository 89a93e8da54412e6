"""Wake-ups and channels across processes (X6, X7), by NOTIFY.

A transaction that notifies commits under one lock of the whole server. Eight producers whose inserts notify reach a
third of their rate. So no operation notifies. A thread does it on another connection, at most 20 times a second for
each queue, and only while a process listens. A wake-up that a crash prevents is replaced by polling.

The end of a job that a call waits for is an exception: the transaction that ends it notifies; see ``05_ending.sql``.

A notification is ``w``, the sender's mark and the hash of an address, or ``n``, the hash of a channel, a number and the
payload, or ``j`` and the ids of jobs that calls wait for.
"""

from __future__ import annotations

import logging
import secrets
from functools import lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING
from zlib import crc32

from rota.core.notifier import Address, ThreadEvent, channel_address
from rota.engines.base.background import Background
from rota.engines.base.notifier import ServerWakeups, write_payload
from rota.engines.base.operations import operation
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.listener import LISTENER_LOCK, Listener
from rota.errors import RotaError

if TYPE_CHECKING:
    from rota.engines.postgres.engine import PostgresEngine

_log = logging.getLogger("rota.postgres")

# Seconds between two notifications while a process listens. The pause doubles while there is always something to send.
_SHORTEST, _LONGEST = 0.002, 0.05
# The same while no process listens.
_ALONE = 0.2
# A sender that had nothing to send for so long ends, in seconds.
_LINGERING = 5.0

# For transactions that also write something.
NOTIFY = Statement("SELECT pg_notify(%s, %s)")
# Notifications are not stored. A transaction that has nothing else waits neither for the disk nor for a standby that is
# missing.
_AT_ONCE = "set_config('synchronous_commit', 'off', true)"
_NOTIFY_ALONE = Statement(f"SELECT {_AT_ONCE}, pg_notify(%s, %s)")
# Takes the lock of the listeners for a moment. If that succeeds, no process listens.
_SEND = Statement(
    f"SELECT {_AT_ONCE}, CASE WHEN pg_try_advisory_xact_lock({LISTENER_LOCK}, %s::int) THEN 0"
    " ELSE (SELECT count(pg_notify(%s, text)) FROM unnest(%s::text[]) AS text) END"
)


@lru_cache(maxsize=4096)
def hashed(address: str) -> str:
    """Return an address as sixteen characters, so that each notification is short enough."""
    return blake2b(address.encode(), digest_size=8).hexdigest()


class PostgresWakeups(ServerWakeups):
    """The waiters of one engine. This process and others wake them."""

    def __init__(self, engine: PostgresEngine, schema: str, *, notify: bool) -> None:
        super().__init__(engine, Listener, notifies=notify)
        self.runner = engine.runner
        self.channel = f"rota_{schema}" if len(schema) <= 58 else f"rota_{hashed(schema)}"
        self.lock_key = crc32(schema.encode()) - 2**31
        self._warned = False

    def _start(self) -> None:
        super()._start()
        self._mark = secrets.token_hex(4)
        self._pending: dict[str, None] = {}
        self._posted = ThreadEvent()
        self._sender = Background("rota-postgres-sender", self._send_all, lambda: bool(self._pending))

    # -- Receiving ---------------------------------------------------------------------------------------------------

    def receive(self, text: str) -> None:
        """Handle a notification of the server."""
        kind, rest = text[:1], text[1:]
        if kind == "w" and not rest.startswith(self._mark):
            for address in list(self._waiters):
                if isinstance(address, str) and hashed(address) == rest[8:]:
                    self.wake_here(address)
        elif kind == "j":
            self.wake_jobs_here(rest)
        elif kind == "n":
            self.receive_payload(rest[:16], rest[16:].lstrip("0123456789"))

    def warn_once(self, text: str) -> None:
        """Log why wake-ups do not arrive."""
        if not self._warned:
            self._warned = True
            _log.warning(text)

    # -- Sending -----------------------------------------------------------------------------------------------------

    def name_channel(self, channel: str) -> str:
        return hashed(channel_address(channel))

    def notification(self, channel: str, payload: str | None, number: int) -> tuple[str, str]:
        """Return the values of ``pg_notify`` for a channel: at most 7,037 of the 8,000 bytes that it takes."""
        return self.channel, f"n{self.name_channel(channel)}{number or ''}{write_payload(payload)}"

    def wake(self, *addresses: Address) -> None:
        """Wake the waiters of these addresses in every process."""
        super().wake(*addresses)
        for address in addresses:
            # The payload of a channel, or the id of a job, has reached the other processes already.
            if self.notifies and isinstance(address, str) and not address.startswith("c:"):
                self._pending[address] = None
                self._posted.set()
                self._sender.start()

    def _send_all(self) -> None:
        """Send notifications until there was nothing to send for a while. The sender's thread runs this."""
        pause = _SHORTEST
        while self._posted.wait(_LINGERING):
            listens = self._send_pending()
            self._sender.pause(pause if listens else _ALONE)
            if self._sender.is_ending:
                self._send_pending()
                return
            pause = min(pause * 2, _LONGEST) if self._pending else _SHORTEST

    def _send_pending(self) -> bool:
        addresses = list(self._pending)
        for address in addresses:
            self._pending.pop(address, None)
        try:
            return bool(addresses) and self._send(addresses)
        except RotaError:
            # The waiting calls of other processes find the jobs by polling.
            return False

    @operation
    def _send(self, addresses: list[str]) -> Steps[bool]:
        """Wake the waiters of other processes, and return whether a process listens."""
        texts = [f"w{self._mark}{hashed(address)}" for address in addresses]
        ((_, count),) = yield _SEND, (self.lock_key, self.channel, texts)
        return bool(count)

    @operation
    def notify_listener(self, text: str) -> Steps[None]:
        """Send a notification that only the listener of this process understands."""
        yield _NOTIFY_ALONE, (self.channel, text)

    # -- End ---------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """End the threads, after the last notifications were sent."""
        super().close()
        self._sender.end()
        self._posted.set()
        self._sender.join(1)

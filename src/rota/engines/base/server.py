"""What engines have in common whose jobs are on a server."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from rota.core import forks
from rota.core.clock import monotonic, wall_clock
from rota.core.units import MICROSECONDS
from rota.engines.base.errors import ServerFailures
from rota.engines.base.listener import Session
from rota.engines.base.notifier import ServerWakeups
from rota.engines.base.operations import AsyncCalls, Owner
from rota.engines.base.pool import Pool
from rota.engines.protocol import Subscription

# Closing waits so long for operations and transactions, in seconds. Later they close their connections themselves.
_CLOSING_LIMIT = 5.0


class PartOwner(Owner, Protocol):
    """What each part of a store needs of the engine, or of a transaction."""

    @property
    def injected_now(self) -> Callable[[], int | None]:
        """Returns the time of an injected clock, or ``None`` if the server's clock counts (C3)."""


class ServerPart:
    """A part of a store on a server, such as a queue or the batches."""

    def __init__(self, owner: PartOwner) -> None:
        self.runner = owner.runner
        self._now = owner.injected_now


class ServerEngine(AsyncCalls):
    """An opened engine. Threads and event loops share it."""

    durable = True
    clock_ahead = 0
    """How many microseconds the server's clock is ahead of this host's."""
    failures: ServerFailures
    pools: tuple[Pool, ...]
    notifier: ServerWakeups

    def __init__(self, now: Callable[[], int] | None) -> None:
        """``now`` replaces the server's clock."""
        self.injected_now: Callable[[], int | None] = now or _no_time
        self.now = now or self._estimate_now

    def start(self) -> None:
        """Make the pools of this process."""
        raise NotImplementedError

    def connect_listener(self) -> Session:
        """Return a new connection for notifications. Raises ``EngineUnavailable``."""
        raise NotImplementedError

    def _estimate_now(self) -> int:
        """Return roughly the server's time, for pauses and people. Decisions use the server's own clock."""
        return wall_clock() + self.clock_ahead

    @property
    def clock_ahead_seconds(self) -> float:
        """How far the server's clock is ahead, for people."""
        return round(self.clock_ahead / MICROSECONDS, 1) or 0.0

    def set_clock(self, asked_at: int, server_now: int) -> None:
        """Store how far the server's clock is ahead, after the server was asked at ``asked_at``."""
        self.clock_ahead = server_now - (asked_at + wall_clock()) // 2

    def subscribe(self, channel: str) -> Subscription:
        """Begin to receive the payloads of a channel."""
        return self.notifier.subscribe(channel)

    def close(self) -> None:
        """Wait for running operations, then close all connections."""
        forks.forget(self)
        self.notifier.close()
        give_up_at = monotonic() + _CLOSING_LIMIT
        for pool in self.pools:
            pool.close(give_up_at)

    def before_fork(self, deadline: float) -> None:
        """Do nothing: there are no locks that a child could find taken."""

    def after_fork(self, *, child: bool) -> None:
        """Let a child make its own connections."""
        if child:
            self.start()
            self.notifier.forked()


def _no_time() -> None:
    """Stand in for an injected clock. The server's clock counts."""

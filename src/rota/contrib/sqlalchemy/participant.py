"""What all participants for SQLAlchemy's sync and async objects have in common."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session

from rota.contrib.sqlalchemy.activity import Snapshot, Target, open_connections
from rota.contrib.sqlalchemy.connections import needs_query
from rota.tasks.participants import Participant, Step


class SessionParticipant(Participant):
    """A participant for a `Session` or a `Connection`, or for its async counterpart."""

    def __init__(self, value: Any) -> None:
        self.is_async = not isinstance(value, Session | Connection)
        self._value = value

    def _find_target(self) -> Any:
        return to_sync(self._value)

    async def call_async[T](self, function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        if not self.is_async:
            return function(*args, **kwargs)
        result: T = await self._value.run_sync(lambda _: function(*args, **kwargs))
        return result

    def has_writes(self, *, can_await: bool) -> bool:
        target = self._find_target()
        if self.is_async and not can_await and any(map(needs_query, open_connections(target))):
            return True
        return Snapshot.of(target).has_writes


def find_target(tx: object) -> Target | None:
    """Return the `Session` or `Connection` behind a `tx=` argument, or None if it is another library's."""
    if hasattr(tx, "session_factory") and callable(tx):
        tx = tx()
    return to_sync(tx) if isinstance(tx, Session | Connection) or hasattr(tx, "run_sync") else None


def is_outside_atomic(step: Step, target: Target) -> bool:
    """Return whether a session or connection is known to be no part of an atomic step's transaction.

    Another library's transaction may be on the same connection, which shows only once it has committed.
    """
    atomic = find_target(step.atomic_tx)
    return atomic is not None and _parts_of(atomic).isdisjoint(_parts_of(target))


def _parts_of(target: Target) -> set[object]:
    bind = getattr(target, "bind", None)
    return {target, *open_connections(target), *([bind] if isinstance(bind, Connection) else [])}


def to_sync(value: Any) -> Any:
    """Return the `Session` or `Connection` that does the work of a sync or async one."""
    if isinstance(value, Session | Connection):
        return value
    return value.sync_session if hasattr(value, "sync_session") else value.sync_connection

"""Runs the operations of an engine on connections of its pool.

An operation yields what the server has to do: the name of one of our functions and its values, or a plain command in
upper case. Each is atomic by itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import hiredis

from rota.engines.base.driving import Waits
from rota.engines.base.executor import PoolRunner, pause_after
from rota.engines.base.pool import Place
from rota.engines.base.statements import Statement
from rota.engines.valkey import durability
from rota.engines.valkey.address import Address
from rota.engines.valkey.cluster import Cluster, Route, Sessions
from rota.engines.valkey.errors import Failures, is_elsewhere, is_moving, is_passing, is_unknown_function
from rota.engines.valkey.functions import Functions
from rota.engines.valkey.primaries import connect
from rota.engines.valkey.sessions import Session

# How often a command is tried while the server is busy.
_TRIES = 15
# The same while a slot of a cluster moves, which may take half a minute.
_MOVING_TRIES = 400


class Runner(PoolRunner):
    """Runs operations."""

    def __init__(
        self,
        address: Address,
        failures: Failures,
        functions: Functions,
        connect_timeout: float,
        replicas: int,
        wanted_durability: str | None,
    ) -> None:
        """Each change has to reach so many ``replicas``."""
        self._address = address
        self._failures = failures
        self._functions = functions
        self._connect_timeout = connect_timeout
        self._replicas = replicas
        self._wanted_durability = wanted_durability
        self._cluster = Cluster(address) if address.cluster else None

    def execute(self, place: Place, statement: Statement, values: Sequence[Any], reads: bool) -> Waits[Any]:
        name = statement.text
        command = (name, *values) if name.isupper() else self._functions.command(name, values)
        route = None if self._cluster is None else Route(self._cluster, name, values)
        tries = 0
        was_lost = False
        while True:
            session = yield from self._connect(place, route)
            try:
                replicas, asks = 0 if reads else self._replicas, route is not None and route.asks
                return (yield from session.call(command, replicas, asks=asks))
            except OSError as error:
                place.disconnect()
                if route is not None:
                    route.lose()
                if not reads:
                    raise self._failures.unknown(error) from error
                if was_lost:
                    raise self._failures.unavailable(error) from error
                was_lost = True
                continue
            except hiredis.ReplyError as error:
                if route is not None and route.follow(error):
                    continue
                tries += 1
                if tries == (_MOVING_TRIES if is_moving(error) else _TRIES):
                    raise self._failures.refused(error) from error
                if is_unknown_function(error):
                    yield from self._load(place, session)
                    continue
                if is_elsewhere(error):
                    place.disconnect()
                elif not is_passing(error):
                    raise self._failures.refused(error) from error
                if route is not None:
                    route.restart()
            yield pause_after(tries)

    def _load(self, place: Place, session: Session) -> Waits[None]:
        try:
            yield from self._functions.load(session)
        except (OSError, hiredis.ReplyError) as error:
            place.disconnect()
            raise self._failures.unavailable(error) from error

    def _connect(self, place: Place, route: Route | None) -> Waits[Session]:
        """Return the connection of a place, or a new one if it cannot be used."""
        if route is not None:
            return (yield from self._connect_to_server(place, route))
        session: Session | None = place.session
        if session is not None and session.is_alive():
            return session
        place.disconnect()
        connecting = Connecting(self._address, self._connect_timeout)
        yield connecting
        if connecting.failure is not None:
            raise self._failures.unavailable(connecting.failure) from connecting.failure
        place.session = connecting.session
        assert connecting.session is not None
        return connecting.session

    def _connect_to_server(self, place: Place, route: Route) -> Waits[Session]:
        """Return the connection to the server of a cluster that a route names."""
        while True:
            if place.session is None:
                place.session = Sessions()
            sessions: Sessions = place.session
            session = sessions.find(route.server)
            if session is not None:
                return session
            connecting = Connecting(route.address(self._address), self._connect_timeout)
            yield connecting
            if connecting.session is not None:
                yield from self._check(connecting.session)
                sessions.add(route.server, connecting.session)
                return connecting.session
            assert connecting.failure is not None
            if not route.lose():
                raise self._failures.unavailable(connecting.failure) from connecting.failure

    def _check(self, session: Session) -> Waits[None]:
        """Check whether a server of a cluster keeps what it confirms."""
        steps = durability.check(self._address.shown, self._wanted_durability, is_cluster=True)
        try:
            statement, values = next(steps)
            while True:
                try:
                    reply = yield from session.call((statement.text, *values))
                except hiredis.ReplyError as error:
                    statement, values = steps.throw(self._failures.refused(error))
                else:
                    statement, values = steps.send(reply)
        except StopIteration:
            pass
        except OSError as error:
            raise self._failures.unavailable(error) from error


class Connecting:
    """Wait until a connection was made, or could not be made."""

    critical = False

    def __init__(self, address: Address, timeout: float) -> None:
        self._address = address
        self._timeout = timeout
        self.session: Session | None = None
        self.failure: Exception | None = None

    def wait(self, limit: float | None) -> None:
        try:
            self.session = connect(self._address, self._timeout)
        except (OSError, hiredis.ReplyError) as error:
            self.failure = error

    async def wait_async(self, limit: float | None) -> None:
        await asyncio.to_thread(self.wait, limit)

    def abandon(self) -> None: ...

"""Which server of a cluster has a key (valkey+cluster://).

A cluster divides the keys into slots. A server that does not have a slot answers with the address of the one that has
it. So nothing has to be known in advance, and after a failover or a move, the next answer is enough.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Sequence
from typing import Any

from rota.core.clock import monotonic
from rota.engines.valkey.address import Address
from rota.engines.valkey.limits import STORE
from rota.engines.valkey.sessions import Session

Server = tuple[str, int]

_SLOTS = 16384
# Commands whose first value is a key. All others can go anywhere.
_KEYED = frozenset({"GET", "SET", "DEL", "SADD", "SMEMBERS"})
# How often one command follows the answers of servers that do not agree.
_STEPS = 16


def slot_of(key: str) -> int:
    """Return the slot of a key. Only the text in the first braces counts."""
    _, brace, rest = key.partition("{")
    tag, end, _ = rest.partition("}")
    return crc_hqx((tag if brace and end and tag else key).encode(), 0) % _SLOTS


class Cluster:
    """What the connections of one engine have learned. Each change is atomic, so there is no lock."""

    def __init__(self, address: Address) -> None:
        self.known: dict[Server, None] = dict.fromkeys(address.cluster)
        self.places: dict[int, Server] = {}
        """The servers of the slots that were used."""

    def find(self, slot: int) -> Server:
        """Return the server that has a slot, or one that will name it."""
        return self.places.get(slot) or next(iter(self.known))

    def learn(self, slot: int, server: Server) -> None:
        """Note what a server has answered."""
        self.known.setdefault(server)
        self.places[slot] = server

    def lose(self, server: Server) -> None:
        """Ask another server first, because this one does not answer."""
        for slot, place in list(self.places.items()):
            if place == server:
                self.places.pop(slot, None)
        if server in self.known:
            self.known.pop(server, None)
            self.known[server] = None


class Route:
    """The way of one command."""

    def __init__(self, cluster: Cluster, name: str, values: Sequence[Any]) -> None:
        self._cluster = cluster
        self._slot = slot_of(values[0] if name in _KEYED or not name.isupper() else STORE)
        self._steps = 0
        self.restart()

    def restart(self) -> None:
        """Begin again where the slot was last."""
        self.server = self._cluster.find(self._slot)
        self.asks = False
        """Whether the server is only receiving the slot, and has to be told that the command belongs to it."""

    def follow(self, error: BaseException) -> bool:
        """Go to the server that an answer names. Returns False if it names none, or after too many answers."""
        kind, _, rest = str(error).partition(" ")
        if kind not in ("MOVED", "ASK") or self._steps == _STEPS:
            return False
        self._steps += 1
        host, _, port = rest.rpartition(" ")[2].rpartition(":")
        # Without a host, it is the one that has answered.
        self.server = host or self.server[0], int(port)
        self.asks = kind == "ASK"
        if not self.asks:
            self._cluster.learn(self._slot, self.server)
        return True

    def address(self, cluster: Address) -> Address:
        """Return the address of the server."""
        host, port = self.server
        return cluster._replace(host=host, port=port, cluster=())

    def lose(self) -> bool:
        """Leave a server that does not answer. Returns whether there is one that was not tried."""
        self._cluster.lose(self.server)
        self._steps += 1
        self.restart()
        return self._steps <= len(self._cluster.known)


class Sessions:
    """The connections of one place, one for each server that it has used."""

    def __init__(self) -> None:
        self._sessions: dict[Server, Session] = {}
        self.used_at = monotonic()

    def find(self, server: Server) -> Session | None:
        """Return a connection that can be used."""
        session = self._sessions.get(server)
        if session is not None and not session.is_alive():
            self._sessions.pop(server).close()
            return None
        return session

    def add(self, server: Server, session: Session) -> None:
        """Keep a new connection."""
        self._sessions[server] = session

    def is_idle(self) -> bool:
        """Return whether all replies have come."""
        return all(session.is_idle() for session in self._sessions.values())

    def stop(self) -> None:
        """Wait for the replies to commands that were interrupted."""
        for session in self._sessions.values():
            session.stop()

    def close(self) -> None:
        """Close all connections."""
        for session in self._sessions.values():
            session.close()

"""A connection to the server, and how it sends commands.

Any thread and any event loop can use a connection, one after the other, which no client library allows. The protocol is
simple, so only the parser is a library: ``hiredis``, which the client libraries use, too.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Sequence
from typing import Any

import hiredis

from rota.core.clock import monotonic
from rota.engines.base import driving
from rota.engines.base.driving import Reply, Waits
from rota.engines.base.pool import FINISHING_LIMIT, IDLE_LIMIT
from rota.engines.valkey.address import Address

# So long a change may take to reach the replicas, in milliseconds.
_REPLICAS_LIMIT = 5000
_CHUNK = 65536
_NOT_YET = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
# If the machine of the server fails, no packet says so. These options end the connection after 30 seconds, as on
# PostgreSQL. Linux waits for a quarter of an hour by default. Other systems do not have all of the options.
_TCP = {"TCP_NODELAY": 1, "TCP_USER_TIMEOUT": 30_000, "TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}


class LostConnection(OSError):
    """The server has closed the connection."""


class MissingReplicas(OSError):
    """The server has made a change that may be lost if a replica takes over."""


class Session:
    """One connection. Only one operation uses it at a time."""

    def __init__(self, address: Address, timeout: float) -> None:
        """Connect and log in. This blocks, for ``timeout`` seconds at most. Raises ``OSError`` or a ``ReplyError``."""
        self.used_at = monotonic()
        self._reader = hiredis.Reader()
        self._missing = 0
        """How many replies have not come yet."""
        self._socket = _connect(address, timeout)
        self._reply = Reply(self, sending=False)
        try:
            self._log_in(address, timeout)
        except BaseException:
            self.close()
            raise

    def _log_in(self, address: Address, timeout: float) -> None:
        commands: list[tuple[str | int, ...]] = []
        if address.password is not None:
            commands.append(("AUTH", *([address.user] if address.user else []), address.password))
        if address.database:
            commands.append(("SELECT", address.database))
        for command in commands:
            self.ask(command, timeout)

    # -- Commands ------------------------------------------------------------------------------------------------------

    def ask(self, command: Sequence[Any], timeout: float) -> Any:
        """Do what ``call`` does, and block meanwhile."""
        return driving.run_within(self.call(command), timeout)

    def call(self, command: Sequence[Any], replicas: int = 0, *, asks: bool = False) -> Waits[Any]:
        """Send a command and return the reply. Raises ``hiredis.ReplyError`` if the server refuses it.

        Raises ``MissingReplicas`` if the change has not reached so many replicas in time. ``asks``: the server is just
        receiving the slot of the key.
        """
        data = hiredis.pack_command(tuple(command))
        if asks:
            data = hiredis.pack_command(("ASKING",)) + data
        if replicas:
            wait: tuple[Any, ...] = "WAIT", replicas, _REPLICAS_LIMIT
            data += hiredis.pack_command(wait)
        yield from self._send(data, 1 + bool(replicas) + asks)
        if asks:
            yield from self._receive()
        reply = yield from self._receive()
        reached = (yield from self._receive()) if replicas else 0
        if isinstance(reply, hiredis.ReplyError):
            try:
                raise reply
            finally:
                # Its traceback has this frame, and such a cycle would keep a lost connection until the next collection.
                del reply
        if isinstance(reached, hiredis.ReplyError) or reached < replicas:
            raise MissingReplicas(f"the change has reached {reached} of {replicas} replicas")
        return reply

    def _send(self, data: bytes, replies: int) -> Waits[None]:
        self._missing += replies
        view = memoryview(data)
        while view:
            try:
                view = view[self._socket.send(view) :]
            except _NOT_YET:
                yield Reply(self, sending=True)
                self._read()

    def _receive(self) -> Waits[Any]:
        while (reply := self._reader.gets()) is False:
            if not self._read():
                yield self._reply
        self._missing -= 1
        return reply

    def _read(self) -> bool:
        """Take what has come, and return whether there was something."""
        try:
            data = self._socket.recv(_CHUNK)
        except _NOT_YET:
            return False
        if not data:
            raise LostConnection("the server has closed the connection")
        self._reader.feed(data)
        return True

    # -- Messages ------------------------------------------------------------------------------------------------------

    def post(self, command: Sequence[Any]) -> None:
        """Send a short command whose reply comes among the messages."""
        self._socket.sendall(hiredis.pack_command(tuple(command)))

    def messages(self, seconds: float) -> list[Any]:
        """Wait for messages, at most for ``seconds``, and return them."""
        found = []
        if not self._read():
            self._reply.wait(seconds)
            self._read()
        while (message := self._reader.gets()) is not False:
            found.append(message)
        return found

    # -- State ---------------------------------------------------------------------------------------------------------

    @property
    def socket(self) -> int:
        """The descriptor of the socket."""
        return self._socket.fileno()

    def is_closed(self) -> bool:
        """Return whether this side has closed the connection."""
        return self._socket.fileno() < 0

    def is_idle(self) -> bool:
        """Return whether all replies have come."""
        return not self._missing and not self.is_closed()

    def is_alive(self) -> bool:
        """Return whether an idle connection can still be used, without a round trip."""
        if self.is_closed() or monotonic() - self.used_at > IDLE_LIMIT:
            return False
        # The server sends nothing by itself, except the end of the connection.
        return not self._reply.has_come()

    def stop(self) -> None:
        """Wait for the reply to a command that was interrupted. Closes the connection if none comes."""
        give_up_at = monotonic() + FINISHING_LIMIT
        try:
            while self._missing and not self.is_closed():
                if self._reader.gets() is not False:
                    self._missing -= 1
                elif self._read():
                    continue
                elif monotonic() < give_up_at:
                    self._reply.wait(give_up_at - monotonic())
                else:
                    self.close()
        except OSError:
            self.close()

    def shut_down(self) -> None:
        """End the connection from another thread. The thread that waits for the server wakes up with an error."""
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            # The other thread has closed it.
            pass

    def close(self) -> None:
        """Close the connection. In a forked child, the parent goes on with it."""
        self._socket.close()

    finish = close

    def __del__(self) -> None:
        # An interrupted operation can lose its connection.
        if hasattr(self, "_socket"):
            self.close()


class QuietSocket(socket.socket):
    """A socket that an interrupted operation can lose. Python closes it then, and would also warn."""

    def __del__(self) -> None:
        self.close()


class QuietTLSSocket(ssl.SSLSocket):
    """The same with TLS."""

    def __del__(self) -> None:
        self.close()


def _connect(address: Address, timeout: float) -> socket.socket:
    connected = _connect_socket(address, timeout)
    if address.port is not None:
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _TCP.items():
            if hasattr(socket, name):
                connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    if address.tls is not None:
        address.tls.sslsocket_class = QuietTLSSocket
        connected = address.tls.wrap_socket(connected, server_hostname=address.host)
    connected.setblocking(False)
    return connected


def _connect_socket(address: Address, timeout: float) -> socket.socket:
    """Connect to the first address of the host that answers."""
    places: list[Any] = [(socket.AF_UNIX, socket.SOCK_STREAM, 0, "", address.host)]
    if address.port is not None:
        places = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    failure = OSError("the host has no address")
    for family, kind, protocol, _, place in places:
        connected = QuietSocket(family, kind, protocol)
        connected.settimeout(timeout)
        try:
            connected.connect(place)
            return connected
        except OSError as error:
            connected.close()
            failure = error
    try:
        raise failure
    finally:
        # Its traceback has this frame.
        del failure

"""A worst-case transaction pooler: each transaction of a client gets a different server session.

It forwards protocol messages, and releases the session on ReadyForQuery outside a transaction.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import queue
import socket
import struct
import threading
from collections.abc import Iterator
from urllib.parse import urlsplit

import psycopg

from support.ports import wake_acceptor

_SSL, _GSS, _CANCEL = 80877103, 80877104, 80877102


class Pooler:
    """Assigns server sessions round robin."""

    def __init__(self, url: str, sessions: int) -> None:
        self._server_url = url
        self._sessions: queue.Queue[socket.socket] = queue.Queue()
        self._connections = [psycopg.connect(url) for _ in range(sessions)]
        self._parameters = {
            name: value
            for name in ("server_version", "client_encoding", "standard_conforming_strings", "integer_datetimes")
            if (value := self._connections[0].info.parameter_status(name)) is not None
        }
        self._sockets = [socket.socket(fileno=os.dup(connection.fileno())) for connection in self._connections]
        for session in self._sockets:
            session.setblocking(True)
            self._sessions.put(session)
        self._numbers = itertools.count(1)
        self._threads: list[threading.Thread] = []
        self._is_closing = False
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = url.replace(f":{urlsplit(url).port}/", f":{self._listener.getsockname()[1]}/")
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def close(self) -> None:
        self._is_closing = True
        wake_acceptor(self._listener)
        self._acceptor.join()
        for end in self._sockets:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        for resource in (self._listener, *self._sockets, *self._connections):
            resource.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                if self._is_closing:
                    client.close()
                    return
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._sockets.append(client)
                self._threads.append(threading.Thread(target=self._serve, args=(client,), daemon=True))
                self._threads[-1].start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError, EOFError):
            if self._handshake(client):
                while self._transaction(client):
                    pass
        with contextlib.suppress(OSError):
            client.shutdown(socket.SHUT_RDWR)

    def _handshake(self, client: socket.socket) -> bool:
        while True:
            (length,) = struct.unpack("!i", _read_exactly(client, 4))
            body = _read_exactly(client, length - 4)
            (code,) = struct.unpack("!i", body[:4])
            if code in (_SSL, _GSS):
                client.sendall(b"N")
            elif code == _CANCEL:
                return False
            else:
                break
        reply = _message(b"R", struct.pack("!i", 0))
        for name, value in self._parameters.items():
            reply += _message(b"S", f"{name}\0{value}\0".encode())
        reply += _message(b"K", struct.pack("!ii", next(self._numbers), 1)) + _message(b"Z", b"I")
        client.sendall(reply)
        return True

    def _transaction(self, client: socket.socket) -> bool:
        """Forward one transaction. Return False when the client disconnects."""
        first = _read(client)
        if first[:1] == b"X":
            return False
        server = self._sessions.get()
        try:
            while True:
                server.sendall(first)
                # The server answers Query and Sync with ReadyForQuery.
                if first[:1] in (b"Q", b"S") and self._forward_replies(server, client) == b"I":
                    return True
                try:
                    first = _read(client)
                except OSError, EOFError:
                    first = b"X"
                if first[:1] == b"X":
                    self._roll_back(server)
                    return False
        finally:
            # First in, first out: the next transaction gets another one.
            self._sessions.put(server)

    def _roll_back(self, server: socket.socket) -> None:
        """Roll back the transaction of a client that has disconnected."""
        server.sendall(_message(b"S", b""))
        self._forward_replies(server, None)
        server.sendall(_message(b"Q", b"ROLLBACK\0"))
        self._forward_replies(server, None)

    def _forward_replies(self, server: socket.socket, client: socket.socket | None) -> bytes:
        while True:
            message = _read(server)
            # Drop notifications, because the client that listened has moved to another session.
            if client is not None and message[:1] != b"A":
                with contextlib.suppress(OSError):
                    client.sendall(message)
            if message[:1] == b"Z":
                return message[5:6]


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!i", len(body) + 4) + body


def _read(source: socket.socket) -> bytes:
    head = _read_exactly(source, 5)
    return head + _read_exactly(source, struct.unpack("!i", head[1:])[0] - 4)


def _read_exactly(source: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = source.recv(size - len(data))
        if not more:
            raise EOFError
        data += more
    return data


@contextlib.contextmanager
def pooler(url: str, sessions: int = 3) -> Iterator[Pooler]:
    """Run a pooler for the duration of a `with` block."""
    opened = Pooler(url, sessions)
    try:
        yield opened
    finally:
        opened.close()

"""A TCP proxy that injects network faults."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from support.ports import reserve_port, wake_acceptor


@dataclass
class Link:
    """One proxied connection."""

    client: socket.socket
    server: socket.socket
    is_frozen: bool = False
    drops_reply: bool = False
    is_open: bool = True
    threads: list[threading.Thread] = field(default_factory=list)

    def shut_down(self) -> None:
        self.is_open = False
        for end in (self.client, self.server):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Proxy:
    """Forwards connections to the server of a URL."""

    def __init__(self, url: str, port: int = 0) -> None:
        self._target = (str(urlsplit(url).hostname), int(urlsplit(url).port or 5432))
        self._listener = socket.create_server(("127.0.0.1", port or reserve_port()))
        self.port = self._listener.getsockname()[1]
        self.url = url.replace(f":{self._target[1]}/", f":{self.port}/")
        self.silent = False
        """Discard all traffic, also on new connections, without closing anything."""
        self.is_stalled = False
        """Hold up all traffic, and deliver it afterwards."""
        self.bytes_per_second: float | None = None
        self.cut_reply_to: Callable[[bytes], bool] | None = None
        """Selects one request. The server runs it, but the connection is cut instead of delivering the reply."""
        self.hold_replies_until: bytes | None = None
        """Delays replies until a request contains these bytes, which a client that waits for them never sends."""
        self._links: list[Link] = []
        self._lock = threading.Lock()
        self._is_closing = False
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    @property
    def connections(self) -> int:
        """The number of connections accepted since the last `cut`."""
        return len(self._links)

    @property
    def open_connections(self) -> int:
        """The number of connections that neither side has closed."""
        return sum(link.is_open for link in self._links)

    def freeze(self) -> None:
        """Discard all traffic on the existing connections. New ones work."""
        for link in self._links:
            link.is_frozen = True

    def cut(self) -> None:
        """Close the existing connections."""
        with self._lock:
            links, self._links = self._links, []
        for link in links:
            link.shut_down()
        for link in links:
            # A thread that is about to read could otherwise get another socket with the same descriptor.
            for thread in link.threads:
                thread.join()
            link.client.close()
            link.server.close()

    def close(self) -> None:
        """Close the existing connections and refuse new ones."""
        self._is_closing = True
        wake_acceptor(self._listener)
        self._acceptor.join()
        self._listener.close()
        self.cut()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            if self._is_closing:
                client.close()
                return
            try:
                link = Link(client, socket.create_connection(self._target))
            except OSError:
                client.close()
                continue
            with self._lock:
                self._links.append(link)
                for source, sink in (link.client, link.server), (link.server, link.client):
                    link.threads.append(threading.Thread(target=self._forward, args=(link, source, sink), daemon=True))
                    link.threads[-1].start()

    def _forward(self, link: Link, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                if self.silent or link.is_frozen:
                    continue
                if source is link.server and link.drops_reply:
                    break
                if source is link.client and (matches := self.cut_reply_to) and matches(data):
                    self.cut_reply_to, link.drops_reply = None, True
                if source is link.client and (self.hold_replies_until or b"") in data:
                    self.hold_replies_until = None
                while link.is_open and (self.is_stalled or (source is link.server and self.hold_replies_until)):
                    time.sleep(0.01)
                if self.bytes_per_second:
                    time.sleep(len(data) / self.bytes_per_second)
                sink.sendall(data)
        link.shut_down()


def proxy(url: str, port: int = 0) -> closing[Proxy]:
    """Run a proxy for the duration of a `with` block, by default on a free port."""
    return closing(Proxy(url, port))

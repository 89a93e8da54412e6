"""The kombu transport: URLs, connecting, and waiting for messages."""

from __future__ import annotations

import math
import os
import socket
import threading
from contextlib import suppress
from typing import Any

from kombu.exceptions import ConnectionError
from kombu.transport import virtual

from rota.contrib.celery import worker
from rota.contrib.celery.broker import brokers
from rota.contrib.celery.channel import Channel
from rota.contrib.celery.consumer import TICK_INTERVAL
from rota.contrib.celery.options import read_options
from rota.contrib.celery.outages import call_store
from rota.contrib.celery.settings import check_settings
from rota.errors import SchemaMismatch
from rota.model.rules import BINDINGS_QUEUE
from rota.utils.clock import monotonic
from rota.utils.exports import public
from rota.utils.redaction import hides_locals, redact_url
from rota.worker.observability.metrics import rota_version

# Before Celery 5.7, a gevent worker sends its acks only between waits for a message, so those must be short.
ACK_INTERVAL = 0.05


@public("rota.contrib.celery")
class Transport(virtual.Transport):
    """A kombu transport that makes a Rota store Celery's broker.

    Select it with a broker URL that is `rota+` followed by a store URL, or set `broker_transport` to
    `"rota.contrib.celery:Transport"` and use a plain store URL. `broker_transport_options` can have:

    - `highest_first`: run higher priorities first, as RabbitMQ does. By default, 0 runs first, as on Redis.
    - `atomic`: let tasks that are sent inside Django's `atomic()` join that transaction. `True` means the default
      database, and a string names another.
    - `keep_done`: seconds to keep acknowledged messages. Defaults to 0.
    - `keep_dead`: seconds to keep dead letters. By default, they are kept forever.
    - `lease`: seconds after which a silent worker's messages are redelivered. Defaults to 30.
    - `max_attempts`: deliveries after which a message becomes a dead letter. Defaults to 20, and may be `math.inf`.
    - `queue_order_strategy`: `"round_robin"`, `"priority"` or `"sorted"`, as on Redis.

    Raises:
        ValueError: If an option or the URL is invalid, or if an option of another transport would separate
            applications or secure the connection, such as `global_keyprefix`. Those settings belong in the URL.
            Also if `broker_vhost`, `broker_port`, `broker_user` or `broker_password` disagrees with the URL.
        SchemaMismatch: When connecting, if the store needs `rota migrate`.
        EngineUnavailable: When connecting, if the store's driver is not installed.

    Examples:
        ```python
        import rota.contrib.celery

        app = Celery("shop", broker="rota+postgresql:///shop")
        ```
    """

    Channel = Channel
    can_parse_url = True
    driver_name = "rota"
    # Celery only enables mingle, gossip and `worker_disable_prefetch` for the driver types that it knows.
    driver_type = "redis"
    connection_errors = recoverable_connection_errors = (ConnectionError,)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    @hides_locals
    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        self.options = read_options(client.transport_options)
        self._url = _take_url(client)
        self.brokers = brokers(self._url, self.options.lease)
        self._pid = os.getpid()
        self._has_messages = threading.Event()
        self._loop: Any = None
        self._sockets: tuple[socket.socket, socket.socket] | None = None

    @property
    def is_own(self) -> bool:
        """Whether this process created the transport, and did not inherit it."""
        return self._pid == os.getpid()

    @property
    def has_event_loop(self) -> bool:
        return self._loop is not None

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {}

    def driver_version(self) -> str:
        return rota_version()

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return f"rota+{self._url if include_password else redact_url(self._url)}"

    def establish_connection(self) -> Any:
        # kombu only waits between retries while connecting fails. A worker at work waits in `call_store` instead.
        if not worker.is_at_work():
            try:
                call_store(lambda: self.brokers.get().store().session.engine.poll([BINDINGS_QUEUE]))
            except SchemaMismatch as error:
                if error.sql:  # Migrating does not cure any other mismatch.
                    error.add_note("In Django, add rota.contrib.django to INSTALLED_APPS and run `manage.py migrate`.")
                raise
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        loop, self._loop = self._loop, None
        sockets, self._sockets = self._sockets, None
        if sockets is not None and self.is_own:
            loop.on_tick.discard(self._on_tick)
            if sockets[0].fileno() in loop.readers:
                loop.remove_reader(sockets[0])
        super().close_connection(connection)
        for end in sockets or ():
            end.close()

    def wake(self) -> None:
        """Tell the thread in `drain_events` or Celery's event loop that there may be a message."""
        if not self._has_messages.is_set():
            self._has_messages.set()
            if sockets := self._sockets:
                with suppress(OSError):
                    sockets[1].send(b".")

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        if timeout is not None and any(channel.awaits_task_ack for channel in self.channels):
            timeout = min(timeout, ACK_INTERVAL)
        deadline = monotonic() + (math.inf if timeout is None else timeout)
        while True:
            self._on_tick()
            if self._deliver_one():
                return
            if (remaining := deadline - monotonic()) <= 0:
                raise TimeoutError
            self._has_messages.wait(min(remaining, TICK_INTERVAL))

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        if self._sockets is None:
            self._sockets = socket.socketpair()
            for end in self._sockets:
                end.setblocking(False)
        self._loop = loop
        loop.add_reader(self._sockets[0], self._on_readable, self._sockets[0])
        loop.on_tick.add(self._on_tick)
        self._has_messages.clear()
        self.wake()

    def _on_readable(self, reader: socket.socket) -> None:
        with suppress(BlockingIOError):
            reader.recv(4096)
        self._deliver_one()

    def _on_tick(self) -> None:
        for channel in self.channels:
            channel.on_tick()

    def _deliver_one(self) -> bool:
        """Deliver at most one message, and return whether there was one.

        The solo pool runs the task inside this call, and Celery sends its ack on the next turn of its loop. Delivering
        several messages at once would hold back each ack until the last task has ended.
        """
        self._has_messages.clear()
        channels = list(self.channels)
        # Notifications go first, or a backlog would keep control commands waiting.
        if any(each.deliver_notification() for each in channels) or any(each.deliver_job() for each in channels):
            self.wake()
            return True
        return False


@hides_locals
def _take_url(client: Any) -> str:
    """Return a connection's store URL, and leave no secret in the attributes that `inspect stats` shows.

    For a transport that parses its own URL, kombu keeps all of it in `hostname`, password included. Celery sends
    `Connection.info()` to any client that asks for stats, and hides only `password`. Simply redacting `hostname` would
    break reconnecting and the producer pool, because `Connection.clone` builds the next connection from those same
    attributes. So the full URL moves to `password`, where a clone finds it again.
    """
    url: str = client.hostname or ""
    if client.alt:
        raise ValueError(
            "the broker URL lists alternates, but Rota fails over by itself: name all servers in one URL, such as "
            "rota+redis+sentinel://a,b/0?master_name=mymaster, and write a ; in a password as %3B"
        )
    if client.ssl:
        raise ValueError("broker_use_ssl does not apply to Rota: remove it, and put the TLS options in the broker URL")
    if "://" not in url:
        raise ValueError(f"the broker URL {redact_url(url)!r} names no store: use one like rota+postgresql:///shop")
    if isinstance(client.password, str) and redact_url(client.password) == url:
        return client.password
    check_settings(url, client)
    if redact_url(url) != url:
        client.hostname, client.password = redact_url(url), url
    return url

"""The thread that receives a server's notifications on a dedicated connection."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable
from contextlib import closing
from typing import Protocol

from rota.engines.base.errors import ErrorTranslator
from rota.engines.base.threads import BackgroundThread
from rota.errors import EngineUnavailable
from rota.utils.jitter import random
from rota.utils.notifier import ThreadEvent

logger = logging.getLogger("rota.listener")

PING_INTERVAL = 8.0
PING_TIMEOUT = 5.0
IDLE_TIMEOUT = 30.0
MIN_RECONNECT_DELAY = 0.2
# Notifications are lost until the listener is back.
MAX_RECONNECT_DELAY = 1.0
RECONNECT_DELAY_IF_REFUSED = 300.0


class Subscriber(Protocol):
    """A connection that passes the notifications it receives to a callback."""

    def subscribe(self, timeout: float) -> None:
        """Subscribe. Raises a permanent `EngineUnavailable` if the server will not deliver notifications."""

    def receive(self, timeout: float) -> object:
        """Wait for a notification."""

    def ping(self, timeout: float) -> None:
        """Raise an exception unless the server replies in time."""

    def set_paused(self, is_paused: bool, timeout: float) -> None:
        """Stop or resume receiving, if that saves the server any work."""

    def interrupt(self) -> None:
        """Make `receive` return or raise. Called from another thread."""

    def close(self) -> None:
        """Close the connection."""


class Listener:
    """Keeps a subscriber connected for as long as something waits for notifications."""

    def __init__(
        self,
        connect: Callable[[], Subscriber],
        is_needed: Callable[[], bool],
        may_pause: Callable[[], bool],
        on_subscribed: Callable[[], None],
        errors: ErrorTranslator,
        socket_timeout: float,
    ) -> None:
        self.state = "idle"
        """One of "idle", "connecting", "listening", "paused", "disconnected" and "refused"."""
        self._connect = connect
        self._is_needed = is_needed
        self._may_pause = may_pause
        self._resumed = ThreadEvent()
        self._on_subscribed = on_subscribed
        self._errors = errors
        self._ping_interval = min(PING_INTERVAL, socket_timeout)
        self._ping_timeout = min(PING_TIMEOUT, socket_timeout)
        self._subscriber: Subscriber | None = None
        self._failure: EngineUnavailable | None = None
        self._has_warned = False
        self._pid = os.getpid()
        self._thread = BackgroundThread("rota-listener", self._run, lambda: self._is_active() and is_needed())

    def start(self) -> None:
        """Start listening in the background."""
        self._resumed.set()
        self._thread.start()

    def wait_until_listening(self) -> None:
        """Block until notifications are being received. Raises `EngineUnavailable` if connecting fails."""
        while self.state != "listening":
            if self._thread.is_stopping:
                raise self._errors.closed()
            if (failure := self._failure) is not None:
                raise EngineUnavailable(str(failure), permanent=failure.permanent)
            time.sleep(0.005)

    def stop(self) -> None:
        """Stop listening permanently."""
        self._thread.stop()
        self._resumed.set()
        if (subscriber := self._subscriber) is not None:
            subscriber.interrupt()
        self._thread.join(1)

    def _is_active(self) -> bool:
        # Under gevent, threads are greenlets, which survive a fork.
        return not self._thread.is_stopping and self._pid == os.getpid()

    def _run(self) -> None:
        delay = MIN_RECONNECT_DELAY
        self.state = "connecting"
        while self._is_active() and self._is_needed():
            try:
                self._listen()
                break
            except Exception as error:
                if self.state in ("listening", "paused"):
                    self.state, delay = "disconnected", MIN_RECONNECT_DELAY
                else:
                    self._record_failure(error)
            is_refused = self.state == "refused"
            self._thread.sleep(RECONNECT_DELAY_IF_REFUSED if is_refused else delay * random.uniform(0.75, 1.25))
            delay = min(delay * 2, MAX_RECONNECT_DELAY)
        self.state, self._failure = "idle", None

    def _record_failure(self, error: Exception) -> None:
        failure = error if isinstance(error, EngineUnavailable) else self._errors.unavailable(error)
        if failure.permanent and not self._has_warned:
            self._has_warned = True
            logger.warning("Falling back to polling: %s", failure)
        self.state = "refused" if failure.permanent else "disconnected"
        self._failure = failure

    def _listen(self) -> None:
        with closing(self._connect()) as subscriber:
            subscriber.subscribe(self._ping_timeout)
            self._subscriber, self._failure, self.state = subscriber, None, "listening"
            try:
                self._on_subscribed()
                self._receive_until_idle(subscriber)
            finally:
                self._subscriber = None

    def _receive_until_idle(self, subscriber: Subscriber) -> None:
        needed_at = pinged_at = time.monotonic()
        while self._is_active():
            now = time.monotonic()
            if self._is_needed():
                needed_at = now
            elif now > needed_at + IDLE_TIMEOUT:
                return
            if self._may_pause():
                self._pause(subscriber)
            elif now < pinged_at + self._ping_interval:
                subscriber.receive(pinged_at + self._ping_interval - now)
            else:
                subscriber.ping(self._ping_timeout)
                pinged_at = now

    def _pause(self, subscriber: Subscriber) -> None:
        """Stop receiving until `start` is called again."""
        self._resumed.clear()
        # Change the state before checking again, so that `wait_until_listening` cannot return just before a pause.
        self.state = "paused"
        if self._may_pause() and self._is_active():
            subscriber.set_paused(True, self._ping_timeout)
            self._resumed.wait(self._ping_interval)
            subscriber.set_paused(False, self._ping_timeout)
            self._on_subscribed()
        self.state = "listening"

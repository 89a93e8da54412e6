"""The thread that receives what a server sends to an engine, on a connection of its own."""

from __future__ import annotations

import secrets
import time
from typing import TYPE_CHECKING, Any, Protocol

from rota.core.clock import monotonic
from rota.engines.base.background import Background
from rota.errors import EngineUnavailable, RotaError, StoreClosed

if TYPE_CHECKING:
    from rota.engines.base.notifier import ServerWakeups

# The listener tests its connection this often, in seconds. A silent connection is given up after the patience.
TEST_EVERY, PATIENCE = 8.0, 5.0
# Seconds between two tries to connect. They double. The last is for a server that refuses to send notifications.
_FIRST_PAUSE, _LONGEST_PAUSE, _REFUSED_PAUSE = 0.2, 15.0, 300.0
# A listener that no call has needed for so long ends, in seconds.
_LINGERING = 30.0


class Session(Protocol):
    """A connection to the server."""

    def shut_down(self) -> None:
        """End the connection from another thread. The thread that waits for the server wakes up with an error."""

    def close(self) -> None:
        """Close the connection."""


class Listener:
    """Receives the notifications for one engine, while a call waits for them."""

    name: str
    driver_error: type[Exception]

    def __init__(self, notifier: ServerWakeups) -> None:
        self.state = "no call waits"
        self.notifier = notifier
        self._is_ready = False
        self._failure: RotaError | None = None
        self._session: Session | None = None
        self._thread = Background(self.name, self._run, notifier.is_needed)
        self.start = self._thread.start

    def wait_until_ready(self) -> None:
        """Return when the server sends notifications to this process. Raises ``EngineUnavailable`` if it does not."""
        while not self._is_ready:
            if self._failure is not None:
                raise self._failure
            if self._thread.is_ending:
                raise StoreClosed("the store is closed: open it again")
            time.sleep(0.005)

    def end(self) -> None:
        """Stop listening for good."""
        self._thread.end()
        session = self._session
        if session is not None:
            session.shut_down()
        self._thread.join(1)

    # -- What each server does in its own way --------------------------------------------------------------------------

    def subscribe(self, session: Any) -> None:
        """Return when the server sends notifications on this connection."""
        raise NotImplementedError

    def receive(self, session: Any, seconds: float) -> list[Any]:
        """Wait for notifications, at most for ``seconds``, and pass them on. Returns what ``receives`` looks for."""
        raise NotImplementedError

    def test(self, session: Any) -> None:
        """Raise an error if the server does not answer on this connection."""
        raise NotImplementedError

    def receives(self, session: Any, expected: Any, seconds: float) -> bool:
        """Return whether something arrives within so many seconds. Notifications are passed on meanwhile."""
        give_up_at = monotonic() + seconds
        while (remaining := give_up_at - monotonic()) > 0:
            if expected in self.receive(session, remaining):
                return True
        return False

    # -- The thread ----------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        pause = _FIRST_PAUSE
        self.state = "connecting"
        while self.notifier.is_needed() and not self._thread.is_ending:
            is_refused = False
            try:
                self._session = self._connect()
                self._listen(self._session)
            except (RotaError, OSError, self.driver_error) as error:
                is_refused = self._note(error)
            if self._session is not None:
                self._session.close()
            if self._is_ready:
                pause, self._is_ready = _FIRST_PAUSE, False
            self._thread.pause(_REFUSED_PAUSE if is_refused else pause * (0.75 + secrets.randbelow(500) / 1000))
            pause = min(pause * 2, _LONGEST_PAUSE)
        self._failure, self.state = None, "no call waits"

    def _note(self, error: Exception) -> bool:
        """Show why this process does not listen, and return whether the next try would fail, too."""
        failure = error if isinstance(error, RotaError) else self.notifier.failures.unavailable(error)
        is_refused = isinstance(failure, EngineUnavailable) and failure.lasting
        self.state = "notifications do not arrive" if is_refused else "not connected"
        # After a connection was lost, calls wait for the next one.
        self._failure = None if self._is_ready else failure
        return is_refused

    def _connect(self) -> Session:
        engine = self.notifier.engine()
        if engine is None:
            raise StoreClosed("the store was not closed, but the program has forgotten it")
        return engine.connect_listener()

    def _listen(self, session: Session) -> None:
        """Listen until the connection is lost, which raises an error, or until no call has waited for a while."""
        self.subscribe(session)
        self._failure, self.state = None, "listening"
        self._is_ready = True
        # The wake-ups that were sent before are lost.
        self.notifier.wake_all()
        needed_at = tested_at = monotonic()
        while not self._thread.is_ending and monotonic() < needed_at + _LINGERING:
            self.receive(session, max(tested_at + TEST_EVERY - monotonic(), 0))
            now = monotonic()
            if self.notifier.is_needed():
                needed_at = now
            if now >= tested_at + TEST_EVERY:
                tested_at = now
                self.test(session)

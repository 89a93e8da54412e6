"""Wake-ups across processes (X7): datagrams, and beneath them a look at the version of the database.

While a call waits, one daemon thread of the engine listens. Where threads cannot be started, waiting claims poll.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from rota.core.clock import monotonic
from rota.core.notifier import Address, Notifier, Waiter
from rota.engines.base.interrupts import wait_for
from rota.engines.sqlite import mailbox
from rota.engines.sqlite.mailbox import EVERYBODY, JOBS, NOBODY, Mailbox, Sender

# Seconds between two looks at the version: the first pause after a change, and the longest one while nothing changes.
# With datagrams, a look only finds what they missed, such as another user's process.
WITH_MAILBOX = (0.01, 0.05)
WITHOUT_MAILBOX = (0.002, 0.005)
# A listener ends after so many seconds without waiting calls.
IDLE_TIMEOUT = 5.0
_STARTING_TIMEOUT, _CLOSING_TIMEOUT = 5.0, 1.0


class SqliteWakeups(Notifier):
    """The waiters of one engine, which this and other processes wake."""

    def __init__(self, path: str, version: Callable[[], int | None]) -> None:
        super().__init__()
        self._version = version
        self._sender = Sender(path) if mailbox.available() else None
        self._listener: _Listener | None = None
        self._starting = threading.Lock()
        self.closed = False

    def add(self, waiter: Waiter) -> None:
        """Register a waiter. From now on it misses no wake-up of its address."""
        super().add(waiter)
        if self._listener is None:
            self._start()
        listener = self._listener
        if isinstance(waiter.address, int) and listener is not None and listener.mailbox is not None:
            listener.mailbox.await_jobs()

    def wake(self, *addresses: Address) -> None:
        """Wake the waiters of these addresses in every process."""
        super().wake(*addresses)
        if self._sender is not None:
            self._sender.send(*addresses)

    def wake_after_change(self) -> None:
        """Wake waiters after a commit that may have been for any of them.

        If there are datagrams, calls that wait for a job get them, or else poll. Most commits are about other jobs.
        """
        if self._sender is None:
            self.wake_all()
        else:
            self.wake_local(*(address for address in list(self._waiters) if isinstance(address, str)))

    def wake_nobody(self) -> None:
        """Tell the other processes that the last commit gives no waiting call something to find."""
        if self._sender is not None:
            self._sender.send(NOBODY)

    def close(self) -> None:
        """Wake all waiters and end the listener."""
        self.closed = True
        self.wake_all()
        listener, self._listener = self._listener, None
        if listener is not None:
            listener.end()
        if self._sender is not None:
            self._sender.close()

    def forked(self) -> None:
        """Forget the waiters and the listener in a forked child, because their threads do not exist there."""
        super().forked()
        self._starting = threading.Lock()
        listener, self._listener = self._listener, None
        if listener is not None and listener.mailbox is not None:
            listener.mailbox.close(unlink=False)
        if self._sender is not None:
            self._sender.own = None
            self._sender.close()

    def has_waiters(self) -> bool:
        """Return whether a call waits."""
        return bool(self._waiters)

    def leave(self, listener: _Listener) -> bool:
        """Return whether the listener may end because no call waits."""
        lock = self._starting
        if not lock.acquire(False):
            return False
        try:
            # In this order, because a new waiter either finds no listener, or is found here.
            self._listener = None
            if self._waiters:
                self._listener = listener
                return False
            return True
        finally:
            lock.release()

    def _start(self) -> None:
        lock = self._starting
        if not lock.acquire(False):
            # Another thread starts the listener.
            wait_for(lock, _STARTING_TIMEOUT)
        try:
            if self._listener is None and not self.closed:
                listener = _Listener(self, self._version, self._open_mailbox())
                if listener.start():
                    self._listener = listener
        finally:
            lock.release()

    def _open_mailbox(self) -> Mailbox | None:
        if self._sender is None:
            return None
        try:
            box = Mailbox(self._sender.folder)
        except OSError:
            # There is no place for a socket, so the looks at the version have to do.
            return None
        self._sender.own = box.path
        return box


class _Listener:
    """The thread that listens for one engine."""

    def __init__(self, notifier: SqliteWakeups, version: Callable[[], int | None], box: Mailbox | None) -> None:
        self.mailbox = box
        self._notifier = notifier
        self._version = version
        # Read before the waiter looks for work, so that a later commit shows. ``None`` differs from all versions.
        self._seen = version()
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name="rota-sqlite-listener", daemon=True)

    def start(self) -> bool:
        """Start the thread. Returns ``False`` where threads cannot be started."""
        try:
            self._thread.start()
        except RuntimeError:
            if self.mailbox is not None:
                self.mailbox.close()
            return False
        return True

    def end(self) -> None:
        """End the thread and wait for it."""
        self._ending.set()
        if self.mailbox is not None:
            self.mailbox.ring()
        if self._thread is not threading.current_thread():
            self._thread.join(_CLOSING_TIMEOUT)

    def _run(self) -> None:
        try:
            self._listen()
        finally:
            if self.mailbox is not None:
                self.mailbox.close()

    def _listen(self) -> None:
        shortest, longest = WITH_MAILBOX if self.mailbox is not None else WITHOUT_MAILBOX
        pause = longest
        needed_at = monotonic()
        look_at = needed_at + pause
        while not (self._ending.is_set() or self._notifier.closed):
            self._wait(max(look_at - monotonic(), 0))
            now = monotonic()
            if self._notifier.has_waiters():
                needed_at = now
            elif now - needed_at > IDLE_TIMEOUT and self._notifier.leave(self):
                return
            if now < look_at:
                continue
            found = self._version()
            if found is not None and found != self._seen:
                # The version does not tell what has changed.
                self._seen, pause = found, shortest
                self._notifier.wake_after_change()
            else:
                pause = min(pause * 1.5, longest)
            look_at = now + pause

    def _wait(self, seconds: float) -> None:
        if self.mailbox is None:
            self._ending.wait(seconds)
            return
        woken = self.mailbox.wait(seconds)
        if NOBODY in woken:
            # If this hides another commit, the waiting calls find it by polling.
            self._seen = self._version() or self._seen
        if EVERYBODY in woken:
            self._notifier.wake_all()
        else:
            for address in woken:
                if address.startswith(JOBS):
                    self._notifier.wake_local_jobs(address.removeprefix(JOBS))
                else:
                    self._notifier.wake_local(address)

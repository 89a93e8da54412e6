"""Datagrams between the processes that use one database file. Each has a socket in a private folder.

A datagram names the address to wake, or the ids of jobs that have changed. Only processes in which calls wait for jobs
get the latter: their socket has a second name. A datagram may get lost, but sending one must never block or fail.
"""

from __future__ import annotations

import hashlib
import os
import select
import socket
import stat
import tempfile
from contextlib import suppress

from rota.core.clock import monotonic
from rota.core.notifier import Address

# The longest address is a prefix and a name of 255 characters, four bytes each. Some systems send at most 2,048 bytes.
_LARGEST = 2_000
EVERYBODY = "*"
NOBODY = "-"
"""Sent after a commit that gives no waiting call something to find."""
JOBS = "j:"
_AWAITS_JOBS = "-jobs"
# A socket's path must fit in 108 bytes, on some systems in 104.
_LONGEST_PATH = 100
# The mailboxes are listed at most so often, in seconds. A process that has just begun to wait looks for changes itself.
_LIST_EVERY = 0.01
_DRAINED_AT_ONCE = 1_000


def available() -> bool:
    """Return whether this system has such sockets."""
    return hasattr(socket, "AF_UNIX") and hasattr(os, "getuid") and hasattr(select, "poll")


class Sender:
    """Sends to the mailboxes of other processes."""

    def __init__(self, database: str) -> None:
        self.folder = _folder(database)
        self.own: str | None = None
        self._socket: socket.socket | None = None
        self._list_at = 0.0
        self._peers: tuple[str, ...] = ()
        self._awaiting_jobs: tuple[str, ...] = ()

    def send(self, *addresses: Address) -> None:
        """Send addresses to every other process that needs them. Does nothing if that is not possible."""
        if monotonic() >= self._list_at:
            self._list()
        peers = self._peers
        if not peers:
            return
        for address in addresses:
            if isinstance(address, str):
                self._send(address, peers)
        if self._awaiting_jobs:
            ids = " ".join([str(address) for address in addresses if isinstance(address, int)])
            if ids:
                self._send(JOBS + ids if len(ids) + len(JOBS) <= _LARGEST else JOBS, self._awaiting_jobs)

    def _send(self, text: str, peers: tuple[str, ...]) -> None:
        data = text.encode("utf-8", "surrogatepass")
        try:
            if self._socket is None:
                self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
                self._socket.setblocking(False)
        except OSError:
            return
        for path in peers:
            try:
                self._socket.sendto(data, path)
            except (ConnectionRefusedError, FileNotFoundError):
                # Its process has ended without removing the socket.
                _unlink(path)
            except OSError:
                # Its buffer is full, so the process will look for changes by itself.
                pass

    def _list(self) -> None:
        """Look which other processes there are."""
        names: list[str] = []
        # The last process to leave removes the folder.
        with suppress(OSError):
            if _is_private(self.folder):
                names = os.listdir(self.folder)
        paths = (os.path.join(self.folder, name) for name in names)
        peers = [path for path in paths if self.own is None or not path.startswith(self.own)]
        self._awaiting_jobs = tuple(path for path in peers if path.endswith(_AWAITS_JOBS))
        self._peers = tuple(path for path in peers if not path.endswith(_AWAITS_JOBS))
        self._list_at = monotonic() + _LIST_EVERY

    def close(self) -> None:
        """Close the sending socket."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None


class Mailbox:
    """Receives from other processes."""

    def __init__(self, folder: str) -> None:
        self.path = os.path.join(folder, f"{os.getpid()}-{os.urandom(4).hex()}")
        if len(os.fsencode(self.path + _AWAITS_JOBS)) > _LONGEST_PATH:
            raise OSError(f"the socket path {self.path} is too long")
        self._awaits_jobs = False
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            self._socket.setblocking(False)
            self._bind(folder)
        except BaseException:
            self._socket.close()
            raise
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)

    def _bind(self, folder: str) -> None:
        for tries_left in (2, 1, 0):
            _make_private(folder)
            try:
                self._socket.bind(self.path)
            except FileNotFoundError:
                # The last process to leave has just removed the folder.
                if not tries_left:
                    raise
            else:
                os.chmod(self.path, 0o600)
                return

    def await_jobs(self) -> None:
        """From now on, receive the ids of jobs that have changed, too."""
        if not self._awaits_jobs:
            with suppress(OSError):
                os.symlink(self.path, self.path + _AWAITS_JOBS)
            self._awaits_jobs = True

    def wait(self, seconds: float) -> set[str]:
        """Return the addresses to wake. The set is empty after ``seconds``."""
        woken: set[str] = set()
        if self._poll.poll(seconds * 1000):
            for _ in range(_DRAINED_AT_ONCE):
                try:
                    woken.add(self._socket.recv(_LARGEST).decode("utf-8", "surrogatepass"))
                except OSError:
                    break
        return woken

    def ring(self) -> None:
        """End a ``wait`` from another thread."""
        try:
            self._socket.sendto(b"", self.path)
        except OSError:
            pass

    def close(self, *, unlink: bool = True) -> None:
        """Close the socket. A forked child does not ``unlink`` it, because it belongs to the parent."""
        self._socket.close()
        if unlink:
            _unlink(self.path + _AWAITS_JOBS)
            _unlink(self.path)
            try:
                os.rmdir(os.path.dirname(self.path))
            except OSError:
                # Other processes still use it.
                pass


def _folder(database: str) -> str:
    # All processes must find the same folder, so the environment should not decide it.
    base = "/tmp" if os.access("/tmp", os.W_OK | os.X_OK) else tempfile.gettempdir()
    name = hashlib.sha256(os.fsencode(database)).hexdigest()[:16]
    user = os.getuid() if hasattr(os, "getuid") else 0
    return os.path.join(base, f"rota-{user}", name)


def _make_private(folder: str) -> None:
    for path in (os.path.dirname(folder), folder):
        try:
            os.mkdir(path, 0o700)
        except FileExistsError:
            pass
        if not _is_private(path):
            raise OSError(f"{path} belongs to another user or is open to others")


def _is_private(path: str) -> bool:
    try:
        found = os.lstat(path)
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.getuid() and not found.st_mode & 0o077


def _unlink(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        pass

"""Best-effort messages between the processes that share a database file.

Each listening process binds a Unix datagram socket in a private directory, and senders write to every socket there.
Messages may be lost, but sending never blocks or raises.
"""

import hashlib
import os
import select
import socket
import stat
import tempfile
from contextlib import suppress

from rota.utils.clock import monotonic

MAX_MESSAGE_BYTES = 2_000  # macOS allows 2,048.
MAX_MESSAGES_PER_RECEIVE = 1_000
PEER_CACHE_SECONDS = 0.01
# Job updates are frequent and few processes need them. Those that do add a symlink with this suffix.
JOB_UPDATES_SUFFIX = "-jobs"


def is_supported() -> bool:
    """Return whether the platform has Unix datagram sockets. Windows does not."""
    return hasattr(socket, "AF_UNIX") and hasattr(os, "getuid") and hasattr(select, "poll")


def socket_directory(database_path: str) -> str:
    """Return the directory that holds the sockets for a database."""
    # Prefer /tmp, because $TMPDIR can differ between the processes.
    root = "/tmp" if os.access("/tmp", os.W_OK | os.X_OK) else tempfile.gettempdir()
    return os.path.join(root, f"rota-{os.getuid()}", hashlib.sha256(os.fsencode(database_path)).hexdigest()[:16])


class DatagramSocket:
    """One engine's socket. It can send right away, and receives after `bind`."""

    def __init__(self, database_path: str) -> None:
        self._directory = socket_directory(database_path)
        self._path = os.path.join(self._directory, f"{os.getpid()}-{os.urandom(4).hex()}")
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._peers: list[str] = []
        self._peers_expire_at = 0.0
        self._receives_job_updates = False
        self.is_bound = False

    def bind(self, *, job_updates: bool) -> None:
        """Start receiving, if possible. Can be called repeatedly."""
        with suppress(OSError):
            if not self.is_bound:
                _make_private_directory(os.path.dirname(self._directory))
                _make_private_directory(self._directory)
                self._socket.bind(self._path)
                self.is_bound = True
            if job_updates and not self._receives_job_updates:
                os.symlink(self._path, self._path + JOB_UPDATES_SUFFIX)
                self._receives_job_updates = True

    def peers(self, *, job_updates: bool = False) -> list[str]:
        """Return the socket paths of the other listeners, or only of those that want job updates."""
        if monotonic() >= self._peers_expire_at:
            names: list[str] = []
            with suppress(OSError):
                if _is_private(self._directory):
                    names = os.listdir(self._directory)
            paths = (os.path.join(self._directory, name) for name in names)
            self._peers = [path for path in paths if not path.startswith(self._path)]
            self._peers_expire_at = monotonic() + PEER_CACHE_SECONDS
        return [path for path in self._peers if path.endswith(JOB_UPDATES_SUFFIX) == job_updates]

    def send(self, message: str, peers: list[str]) -> None:
        for path in peers:
            try:
                self._socket.sendto(message.encode(), path)
            except ConnectionRefusedError, FileNotFoundError:
                with suppress(OSError):
                    os.unlink(path)  # Left behind by a crashed process.
            except OSError:
                pass  # The peer's buffer is full, so it is about to wake up anyway.

    def receive(self, timeout: float) -> set[str]:
        """Wait up to `timeout` seconds for messages, and return the distinct ones."""
        messages: set[str] = set()
        with suppress(OSError, ValueError):  # The socket is drained or closed.
            if _wait_until_readable(self._socket, timeout):
                for _ in range(MAX_MESSAGES_PER_RECEIVE):
                    messages.add(self._socket.recv(MAX_MESSAGE_BYTES).decode())
        return messages

    def interrupt(self) -> None:
        """Make a `receive` call in another thread return."""
        self.send("", [self._path])

    def close(self, *, unlink: bool = True) -> None:
        """Close the socket. A forked child passes `unlink=False`, because the path belongs to its parent."""
        self._socket.close()
        if unlink and self.is_bound:
            with suppress(OSError):
                os.unlink(self._path + JOB_UPDATES_SUFFIX)
            with suppress(OSError):
                os.unlink(self._path)
                os.rmdir(self._directory)  # Fails while others are listening.


def _make_private_directory(path: str) -> None:
    with suppress(FileExistsError):
        os.mkdir(path, 0o700)
    if not _is_private(path):
        raise PermissionError(f"{path} is accessible to other users")


def _is_private(path: str) -> bool:
    status = os.lstat(path)
    return stat.S_ISDIR(status.st_mode) and status.st_uid == os.getuid() and not status.st_mode & 0o077


def _wait_until_readable(sock: socket.socket, timeout: float) -> bool:
    # select() fails on high file descriptors, but eventlet removes poll().
    if not hasattr(select, "poll"):
        return bool(select.select([sock], [], [], timeout)[0])
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(timeout * 1000))

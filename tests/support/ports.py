"""TCP ports for servers that start later, or restart."""

from __future__ import annotations

import atexit
import random
import socket
from contextlib import ExitStack, suppress

# Below the ephemeral range, from which the kernel could give a stopped server's port to any other socket.
PORTS = range(20_000, 32_000)


def reserve_port() -> int:
    """Return a free port that no other test process will use while this one lives."""
    for port in random.sample(PORTS, 100):
        with suppress(OSError), ExitStack() as stack, socket.socket() as probe:
            # The UDP port with the same number serves as a machine-wide lock.
            lock = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            lock.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
            atexit.register(stack.pop_all().close)
            return port
    raise RuntimeError(f"no free port in {PORTS}")


def wake_acceptor(listener: socket.socket) -> None:
    """End another thread's `accept` by connecting. `shutdown` would do that too, but only on Linux."""
    with suppress(OSError):  # The listener is already closed.
        socket.create_connection(listener.getsockname()).close()

"""Reads single key presses, which rich does not support."""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

if sys.platform == "win32":
    import msvcrt

    @contextmanager
    def unbuffered_input() -> Iterator[None]:
        """Do nothing, since the Windows console delivers single keys anyway."""
        yield

    def read_key(timeout: float) -> str | None:
        """Wait up to `timeout` seconds for a key."""
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            if msvcrt.kbhit():
                return msvcrt.getwch()
            time.sleep(0.05)
        return None

else:
    import termios
    import tty

    @contextmanager
    def unbuffered_input() -> Iterator[None]:
        """Deliver keys without waiting for Enter, and without echoing them."""
        settings = termios.tcgetattr(sys.stdin)
        try:
            tty.setcbreak(sys.stdin)
            yield
        finally:
            termios.tcsetattr(sys.stdin, termios.TCSADRAIN, settings)

    def read_key(timeout: float) -> str | None:
        """Wait up to `timeout` seconds for a key. An empty string means that the terminal was closed."""
        readable, _, _ = select.select([sys.stdin], [], [], timeout)
        return os.read(sys.stdin.fileno(), 1).decode("latin-1") if readable else None

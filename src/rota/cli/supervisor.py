"""Runs other `rota` commands as child processes, for `worker --reload` and the demos."""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import ExitStack
from typing import Any, Self

from rota.cli.errors import CommandError


class Supervisor:
    """A context manager that forwards shutdown signals to its children, and stops them on exit.

    Attributes:
        children: The processes by name.
        received_signal: Set once the user asks to stop. Callers poll it, because an exception raised from a signal
            handler could orphan a child that is just starting.
    """

    def __init__(self, *, stop_timeout: float = 10) -> None:
        self.children: dict[str, subprocess.Popen[bytes]] = {}
        self.received_signal: int | None = None
        self._stop_timeout = stop_timeout
        self._stopping: set[str] = set()
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        for number in (signal.SIGINT, signal.SIGTERM):
            previous = signal.signal(number, self._on_signal)
            self._cleanup.callback(signal.signal, number, previous)
        return self

    def __exit__(self, *exc_info: object) -> None:
        with self._cleanup:
            self.stop_all()

    def start(self, name: str, *args: str, **popen_options: Any) -> None:
        """Start `rota` with the given arguments."""
        if sys.platform == "win32":
            popen_options["creationflags"] = subprocess.CREATE_NEW_PROCESS_GROUP
        self.children[name] = subprocess.Popen([sys.executable, "-m", "rota", *args], **popen_options)

    def check(self) -> None:
        """Raise `CommandError` if a child has exited unexpectedly."""
        for name, child in self.children.items():
            if child.poll() is not None and self.received_signal is None:
                raise CommandError(f"{name} exited with status {child.returncode}")

    def kill(self, name: str) -> None:
        """Kill a child without letting it clean up."""
        with self.children.pop(name) as child:
            child.kill()

    def stop_all(self) -> None:
        """Shut down the children gracefully, and kill any that exceed the timeout."""
        # A repeated signal would cut a worker's grace period short.
        for name in self.children.keys() - self._stopping:
            self._request_stop(name)
        for name, child in list(self.children.items()):
            try:
                child.wait(self._stop_timeout)
            except subprocess.TimeoutExpired:
                self.kill(name)
        self.children.clear()
        self._stopping.clear()

    def _on_signal(self, number: int, frame: object) -> None:
        # Forward at once: the terminal also sends Ctrl-C to the children, and workers merge simultaneous signals.
        self.received_signal = number
        for name in self.children:
            self._request_stop(name)

    def _request_stop(self, name: str) -> None:
        self._stopping.add(name)
        child = self.children[name]
        if sys.platform == "win32":
            try:
                child.send_signal(signal.CTRL_BREAK_EVENT)
            except OSError, SystemError:  # There is no console to deliver it.
                child.terminate()
        else:
            child.terminate()

"""Runs the commands from an example's README in a temporary copy of the example."""

from __future__ import annotations

import shlex
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener

from support import wait
from support.scripts import shell_environment
from support.wait import WAIT_TIMEOUT

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
# Requests go to loopback, so ignore any proxy configured in the environment.
_open = build_opener(ProxyHandler({})).open


class Program:
    """A subprocess whose output is captured in a file."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process = process
        self._output = output

    @property
    def output(self) -> str:
        """The output so far."""
        return self._output.read_text(encoding="utf-8")

    def lines(self) -> list[str]:
        return self.output.splitlines()

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(WAIT_TIMEOUT)


class Response(NamedTuple):
    status: int
    text: str


class Example:
    """A temporary copy of an example, and the processes started in it."""

    def __init__(self, name: str, directory: Path) -> None:
        self.folder = directory / name
        shutil.copytree(EXAMPLES / name, self.folder, ignore=shutil.ignore_patterns("__pycache__", "*.db*"))
        self._readme = (self.folder / "README.md").read_text(encoding="utf-8")
        self._programs: list[Program] = []
        self.environment = shell_environment("DJANGO_") | {"PYTHONUNBUFFERED": "1"}

    def start(self, command: str, *more: str, instead: str = "") -> Program:
        """Start a command from the README, optionally replacing its last argument with `instead`."""
        assert f"\n{command}\n" in self._readme, f"the README does not say {command!r}"
        words = shlex.split(command)
        if instead:
            words[-1] = instead
        output = self.folder / f"output-{len(self._programs)}.txt"
        with output.open("wb") as file:
            process = subprocess.Popen(
                [*words, *more],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
            )
        self._programs.append(Program(process, output))
        return self._programs[-1]

    def run(self, command: str) -> str:
        """Run a command from the README and return its output."""
        program = self.start(command)
        assert program.process.wait(WAIT_TIMEOUT) == 0, program.output
        return program.output

    def close(self) -> None:
        for program in self._programs:
            if program.process.poll() is None:
                program.process.kill()
            program.process.wait()

    def outputs(self) -> str:
        """Return the output of all processes, to diagnose a failed test."""
        return "\n".join(f"-- {program.process.args}\n{program.output}" for program in self._programs)


def http(url: str, *, body: bytes | dict[str, str] | None = None, headers: dict[str, str] | None = None) -> Response:
    """Send a request: POST with a body, or else GET. A dict is sent as a form."""
    data = urlencode(body).encode() if isinstance(body, dict) else body
    try:
        with _open(Request(url, data, headers or {}), timeout=WAIT_TIMEOUT) as response:
            return Response(response.status, response.read().decode())
    except HTTPError as error:
        with error:
            return Response(error.code, error.read().decode())


def until(condition: Callable[[], Any], seconds: float = WAIT_TIMEOUT) -> Any:
    """Wait until the condition returns a truthy value, and return it.

    An `OSError` counts as false, because the server may not be listening yet.
    """

    def check() -> Any:
        try:
            return condition()
        except OSError:
            return None

    return wait.until(check, seconds)

"""Three ways to run the CLI: in this process, as a subprocess, and on a pseudo-terminal."""

from __future__ import annotations

import io
import json
import os
import re
import subprocess
import sys
import termios
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import pytest

import rota
from rota.cli import main
from support.wait import WAIT_TIMEOUT, until

# Makes the pseudo-terminal the controlling terminal, so that Ctrl-C sends SIGINT.
_FOREGROUND_MAIN = """
import fcntl, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
from rota.cli import main
sys.exit(main())
"""


class Result(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


class Cli:
    """Runs commands in this process, against one store."""

    def __init__(self, url: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
        self.url = url
        self._capsys = capsys
        self._monkeypatch = monkeypatch

    def __call__(self, *args: str, stdin: str | bytes = b"") -> Result:
        data = stdin.encode() if isinstance(stdin, str) else stdin
        self._monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        self._capsys.readouterr()
        code = main(["--url", self.url, *args])
        return Result(code, *self._capsys.readouterr())

    def ok(self, *args: str, stdin: str | bytes = b"") -> Result:
        """Run a command that must succeed."""
        result = self(*args, stdin=stdin)
        assert result.code == 0, result
        return result


class Shell:
    """Runs commands as subprocesses, in a directory with its own `rota.db`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.url = f"sqlite:///{directory / 'rota.db'}"
        excluded = ("ROTA_", "NO_COLOR", "FORCE_COLOR", "LINES", "COLUMNS")
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(excluded)} | {
            "TERM": "xterm",
            "TMPDIR": str(directory),
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        }
        self._processes: list[subprocess.Popen[str]] = []

    def line(self, script: str) -> Result:
        """Run a shell command line."""
        return self._wait(self._spawn("sh", "-c", script))

    def run(self, *args: str, stdin: str = "") -> Result:
        """Run `rota` to completion."""
        return self._wait(self.start(*args), stdin)

    def start(self, *args: str) -> subprocess.Popen[str]:
        """Start `rota` in the background."""
        return self._spawn(sys.executable, "-m", "rota", *args)

    def open(self) -> rota.Store:
        return rota.open(self.url)

    def enqueue(self, *payloads: Any) -> None:
        """Add jobs to the queue "q"."""
        with self.open() as store:
            store.queue("q").enqueue_many(payloads)

    def job_states(self) -> list[tuple[str, int]]:
        """Return the state and attempts of each job in the queue "q"."""
        with self.open() as store:
            return [(job.state, job.attempts) for job in store.queue("q").jobs()]

    def close(self) -> None:
        for process in self._processes:
            with process:
                _kill_tree(process)

    def _spawn(self, *args: str) -> subprocess.Popen[str]:
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        self._processes.append(subprocess.Popen(args, cwd=self.directory, env=self.env, text=True, **pipes))
        return self._processes[-1]

    def _wait(self, process: subprocess.Popen[str], stdin: str = "") -> Result:
        out, err = process.communicate(stdin, timeout=2 * WAIT_TIMEOUT)
        return Result(process.returncode, out, err)


class Terminal:
    """Runs one command on a pseudo-terminal."""

    def __init__(self, shell: Shell, *args: str, columns: int = 80, lines: int = 24) -> None:
        self.master, self.slave = os.openpty()
        os.set_blocking(self.master, False)
        termios.tcsetwinsize(self.slave, (lines, columns))
        self.initial_settings = termios.tcgetattr(self.slave)
        self.output = b""
        self.process = subprocess.Popen(
            [sys.executable, "-c", _FOREGROUND_MAIN, *args],
            cwd=shell.directory,
            env=shell.env,
            stdin=self.slave,
            stdout=self.slave,
            stderr=self.slave,
            start_new_session=True,
        )

    def shows(self, text: bytes) -> bool:
        """Return whether the command has printed `text` so far."""
        with suppress(BlockingIOError):
            while chunk := os.read(self.master, 65_536):
                self.output += chunk
        return text in self.output

    def wait_for_prompt(self, text: bytes) -> None:
        """Wait until the command has printed `text` and is blocked. Python misses a signal just before it blocks."""
        until(lambda: self.shows(text))
        if sys.platform == "linux":
            until(lambda: psutil.Process(self.process.pid).status() == psutil.STATUS_SLEEPING)
        else:
            time.sleep(0.5)  # macOS reports a blocked process as running, so there is nothing to wait for.

    def finish(self) -> Result:
        """Wait for the command to exit. The result's `out` has both of its streams."""
        until(lambda: self.shows(b"") and self.process.poll() is not None)
        self.shows(b"")
        return Result(self.process.returncode, self.output.decode().replace("\r\n", "\n"), "")

    def close(self) -> None:
        _kill_tree(self.process)
        self.process.wait()
        os.close(self.master)
        os.close(self.slave)


def _kill_tree(process: subprocess.Popen[Any]) -> None:
    if process.poll() is None:
        for child in psutil.Process(process.pid).children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                child.kill()
        process.kill()


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def make_dead_letters(store: rota.Store, count: int, *, group: str | None = None) -> None:
    """Add dead jobs to the queue "q", with the errors "error ID"."""
    queue = store.queue("q")
    queue.enqueue_many([rota.JobSpec(number, group=group and f"{group}-{number}") for number in range(count)])
    for job in queue.claim_batch("w", count):
        job.fail(f"error {job.id}")


def dead_letter(store: rota.Store, errors_by_group: dict[str, str]) -> None:
    """Add one dead job per group to the queue "q"."""
    queue = store.queue("q")
    for group, error in errors_by_group.items():
        queue.enqueue(f"of {group}", group=group, name=f"task-{group}")
        queue.claim_one().fail(error)


def states(store: rota.Store) -> list[str]:
    """Return the state of each job in the queue "q"."""
    return [job.state for job in store.queue("q").jobs()]


def split_like_fish(line: str) -> list[str]:
    """Split a command line by the rules in https://fishshell.com/docs/current/language.html#quotes.

    Unlike sh, fish lets a backslash escape a quote or a backslash inside single quotes. Anything that is not a plain
    literal, such as an unquoted `;` or `$`, fails the test.
    """
    part = r"""'((?:\\.|[^'\\])*)'|"([^"\\$]*)"|(\\\\|[\w@%+=:,./-])"""
    words = [match[0] for match in re.finditer(f"(?:{part})+", line)]
    assert " ".join(words) == line, "fish would interpret part of the line"
    return ["".join(re.sub(r"\\([\\'])", r"\1", "".join(texts)) for texts in re.findall(part, word)) for word in words]

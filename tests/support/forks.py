"""Child processes that start quickly, by forking a process that has already imported Rota."""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import sys
import traceback
from collections.abc import Callable
from typing import Any

from support.wait import WAIT_TIMEOUT

PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload(
    ["rota.worker.runner", "rota.client._sync.schedules", "rota.engines.sqlite", "rota.engines.postgres"]
)


class Fork:
    """Runs a function in a child process. Closing its standard input asks it to stop."""

    def __init__(self, function: Callable[..., object], *arguments: Any) -> None:
        reader, self._input = PROCESSES.Pipe(duplex=False)
        self._process = PROCESSES.Process(target=_call, args=(reader, function, arguments), daemon=True)
        self._process.start()
        reader.close()
        self.pid = self._process.pid

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self._process.kill()
        self._process.join(WAIT_TIMEOUT)
        self._input.close()

    def finish(self) -> None:
        """Close the process's standard input and wait for it to exit."""
        self._input.close()
        self._process.join(WAIT_TIMEOUT)
        assert self._process.exitcode == 0, "the child process failed: see its traceback on stderr"


def _call(reader: Any, function: Callable[..., object], arguments: tuple[Any, ...]) -> None:
    os.dup2(reader.fileno(), 0)
    reader.close()
    sys.stdin = os.fdopen(0, closefd=False)
    function(*arguments)


def fork(action: Callable[[], object], *, in_c: bool = False) -> int:
    """Run an action in a fork of this process and return its PID. `in_c` bypasses Python's fork hooks, like uWSGI."""
    pid: int = ctypes.PyDLL(None).fork() if in_c else os.fork()
    if pid:
        return pid
    signal.alarm(int(WAIT_TIMEOUT))
    try:
        action()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def join(pid: int) -> None:
    """Wait for a child of `fork` and check that it succeeded."""
    _, status = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(status) == 0

"""The job handler behind `rota exec`, which runs an external program for each job."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import rota
from rota.cli.formatting import format_payload

DEAD_LETTER_STATUS = 100

# Shorter than the two seconds for which a stopping worker waits for cancelled handlers.
_TERMINATE_TIMEOUT = 1.5
# A background process may keep stderr open long after the program has exited.
_STDERR_TIMEOUT = 0.1
_MAX_ERROR_BYTES = 8 * 1024


class ProgramHandler:
    """Turns a program's exit status into the job's outcome.

    Attributes:
        outcomes: The number of attempts that ended as "done", "retried" and "dead".
        start_error: Why the program could not be started, in which case the worker has been stopped.
    """

    def __init__(
        self, args: list[str], *, url: str, timeout: float | None, raw: bool, stop_worker: Callable[[], None]
    ) -> None:
        self.outcomes: Counter[str] = Counter()
        self.start_error: OSError | None = None
        self._args = args
        self._url = url
        self._timeout = timeout
        self._raw = raw
        self._stop_worker = stop_worker

    async def run_program(self, job: rota.AsyncJob) -> None:
        """Handle one job."""
        try:
            await self._run(job)
        except OSError as error:
            if error.errno == errno.E2BIG:  # Only this job is affected: its headers exceed the environment's limit.
                raise
            # Every job would fail the same way, so stop instead of using up their attempts.
            self.start_error = error
            self._stop_worker()
            raise rota.Snooze(0) from None
        except (rota.Fail, rota.Retry) as outcome:
            is_dead = isinstance(outcome, rota.Fail) or job.attempts == job.max_attempts
            self.outcomes["dead" if is_dead else "retried"] += 1
            raise
        self.outcomes["done"] += 1

    async def _run(self, job: rota.AsyncJob) -> None:
        # Unlike a pipe, a file cannot block if the program ignores its input.
        with _process_group() as group, tempfile.TemporaryFile() as stdin:
            stdin.write(self._input(job).encode())
            stdin.seek(0)
            process = _Process(group)
            transport, _ = await asyncio.get_running_loop().subprocess_exec(
                lambda: process, *self._args, stdin=stdin, stdout=None, env=self._environment(job), process_group=group
            )
            try:
                await process.wait(self._timeout)
            except TimeoutError:
                reason = f"timed out after {self._timeout:g} s"
                raise rota.Retry(reason=f"{reason}: {process.stderr}" if process.stderr else reason) from None
            finally:
                await process.close(transport)
        if status := transport.get_returncode():
            outcome = rota.Fail if status == DEAD_LETTER_STATUS else rota.Retry
            raise outcome(reason=process.stderr or _describe_status(status))

    def _input(self, job: rota.AsyncJob) -> str:
        return job.payload if self._raw and isinstance(job.payload, str) else format_payload(job.payload) + "\n"

    def _environment(self, job: rota.AsyncJob) -> dict[str, str]:
        return os.environ | {
            "ROTA_URL": self._url,
            "ROTA_QUEUE": job.queue,
            "ROTA_ID": str(job.id),
            "ROTA_GROUP": job.group or "",
            "ROTA_NAME": job.name or "",
            "ROTA_PRIORITY": str(job.priority),
            "ROTA_ATTEMPTS": str(job.attempts),
            "ROTA_MAX_ATTEMPTS": str(job.max_attempts or ""),
            "ROTA_HEADERS": json.dumps(job.headers),
        }


class _Process(asyncio.SubprocessProtocol):
    """Relays a program's stderr and keeps its tail."""

    def __init__(self, group: int | None) -> None:
        self._group = group
        self._exited = asyncio.Event()
        self._pipes_closed = asyncio.Event()
        self._tail = b""

    @property
    def stderr(self) -> str:
        return self._tail.decode(errors="replace").strip()

    async def wait(self, timeout: float | None) -> None:
        async with asyncio.timeout(timeout):
            await self._exited.wait()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._pipes_closed.wait(), _STDERR_TIMEOUT)

    async def close(self, transport: asyncio.SubprocessTransport) -> None:
        """If the program is still running, ask it to stop, then kill it."""
        try:
            if sys.platform != "win32" and self._group is not None and not self._exited.is_set():
                with suppress(TimeoutError, ProcessLookupError):
                    os.killpg(self._group, signal.SIGTERM)
                    await asyncio.wait_for(self._exited.wait(), _TERMINATE_TIMEOUT)
        finally:
            transport.close()
            await self._exited.wait()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self._tail = (self._tail + data)[-_MAX_ERROR_BYTES:]
        with suppress(OSError):  # A closed log pipe must not fail the job.
            sys.stderr.buffer.write(data)
            sys.stderr.flush()

    def process_exited(self) -> None:
        self._exited.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._pipes_closed.set()


@contextmanager
def _process_group() -> Iterator[int | None]:
    """Create a process group that is killed if the block raises or the worker dies, even by SIGKILL.

    The leader is a shell that kills the group when our end of its stdin closes. A separate group also shields the
    program from Ctrl-C. Windows has no equivalent, so there this yields `None`.
    """
    if sys.platform == "win32":
        yield None
        return
    with subprocess.Popen(
        ["/bin/sh", "-c", "trap '' TERM; read line; kill -9 0"],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        process_group=0,
    ) as leader:
        yield leader.pid
        leader.kill()  # Spare whatever a finished program has left running on purpose.


def _describe_status(status: int) -> str:
    if status > 0:
        return f"exit status {status}"
    try:
        return f"killed by {signal.Signals(-status).name}"
    except ValueError:
        return f"killed by signal {-status}"

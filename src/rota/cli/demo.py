"""``rota demo``: kill a worker in the middle of its work, and check that no job was lost or overtook another one.

``demo_web.py`` has ``rota demo --web``.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import nullcontext
from itertools import pairwise
from typing import TYPE_CHECKING

from rota.cli.exits import FAILED, OK, CommandError
from rota.cli.session import Session

if TYPE_CHECKING:
    from rota import JobRecord, Queue

_JOBS = 1_000
_CUSTOMERS = 40
_WORKERS = 4


def demo_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota demo``."""
    parser.add_argument("--web", action="store_true", help="show a shop at work on the web page, until Ctrl-C")


def demo(arguments: argparse.Namespace, session: Session) -> int:
    """Run the demo. The exit code is 1 if the check finds a fault."""
    # ROTA_URL may be the database of an application, so the demo uses it only if an option names it.
    if not (arguments.url or arguments.app):
        session.url = f"sqlite:///{tempfile.mkdtemp(prefix='rota-demo-')}/demo.db"
    if arguments.web:
        from rota.cli.demo_web import show_shop

        return show_shop(session)
    return _kill_a_worker(session)


def _kill_a_worker(session: Session) -> int:
    """Kill one of several workers, and check what has become of its jobs."""
    import rota

    queue = session.open(create=True).queue("demo", ordered=True, keep_done=86_400)
    ids = queue.enqueue_many([rota.JobSpec(number, group=f"customer-{number % _CUSTOMERS}") for number in range(_JOBS)])
    print(f"{_JOBS} jobs of {_CUSTOMERS} customers wait. The jobs of a customer must run in order, one at a time.")
    started_at = time.monotonic()
    _run_workers(queue, session.url)
    print(f"All jobs have ended after {time.monotonic() - started_at:.1f} s. Their records show:\n")

    jobs = queue.jobs("done", after=ids[0] - 1, limit=_JOBS)
    lost, overtaken = _JOBS - len(jobs), count_overtaken(jobs)
    print(f"{lost:6} jobs were lost")
    print(f"{sum(job.attempts > 1 for job in jobs):6} jobs were claimed again, because their worker was killed")
    print(f"{overtaken:6} jobs began before the previous job of their customer had ended\n")
    command = f"{_find_program()} --url {shlex.quote(session.shown_url)}"
    print(f"Look around:\n  {command} stats\n  {command} jobs demo --state done --limit 5")
    return FAILED if lost or overtaken else OK


def _find_program() -> str:
    """Return how to call ``rota`` in this shell. The virtual environment may not be active."""
    if shutil.which("rota"):
        return "rota"
    program = sys.argv[0]
    return shlex.quote(program) if program.endswith("rota") else f"{shlex.quote(sys.executable)} -m rota"


def count_overtaken(jobs: list[JobRecord]) -> int:
    """Return how many jobs began before the previous job of their group had ended."""
    groups: dict[str | None, list[JobRecord]] = {}
    for job in jobs:
        groups.setdefault(job.group, []).append(job)
    return sum(
        later.result["started_at"] < earlier.result["finished_at"]
        for group in groups.values()
        for earlier, later in pairwise(group)
    )


def _run_workers(queue: Queue, url: str) -> None:
    """Run workers until the queue is empty, and kill one of them when a quarter of the jobs is done."""
    killed = None
    with Programs(url) as programs:
        for number in range(1, _WORKERS + 1):
            programs.start(f"worker-{number}", "run", "rota.cli.demo_worker", "--quiet", "--worker", f"worker-{number}")
        print(f"{_WORKERS} workers have started.")
        while (stats := queue.stats()).pending or stats.processing:
            time.sleep(0.02)
            if programs.stopped_by:
                sys.exit(128 + programs.stopped_by)
            running = queue.jobs("processing") if killed is None and stats.pending < _JOBS * 3 // 4 else []
            if running and running[0].worker_id in programs.running:
                killed = running[0].worker_id
                programs.running.pop(killed).kill()
                print(f"{killed} was killed with SIGKILL while it worked. The others take over its jobs.")
            programs.check()


class Programs:
    """Commands of Rota that run in processes of their own until the block ends."""

    def __init__(self, url: str, folder: str | None = None) -> None:
        self.running: dict[str | None, subprocess.Popen[bytes]] = {}
        self.stopped_by = 0
        """The number of the signal that is to end the block, or 0."""
        self._environment = os.environ | {"ROTA_URL": url}
        self._folder = folder

    def __enter__(self) -> Programs:
        # An exception of a signal handler could come while a program starts, and leave that program behind.
        for stop in (signal.SIGINT, signal.SIGTERM):
            signal.signal(stop, self._note)
        return self

    def _note(self, number: int, frame: object) -> None:
        self.stopped_by = number

    def start(self, name: str, *words: str, log: str | None = None) -> None:
        """Start a command. What it logs goes to stderr, or into the file ``log``."""
        command = [sys.executable, "-m", "rota", *words]
        with open(log, "ab") if log else nullcontext() as stderr:
            self.running[name] = subprocess.Popen(command, env=self._environment, cwd=self._folder, stderr=stderr)

    def check(self) -> None:
        """Raise an error if a program has ended."""
        for name, program in self.running.items():
            if program.poll() is not None and not self.stopped_by:
                raise CommandError(FAILED, f"{name} ended with exit code {program.returncode}")

    def __exit__(self, *error: object) -> None:
        for program in self.running.values():
            program.terminate()
        for program in self.running.values():
            program.wait()

"""`rota demo`: kill a busy worker, then verify that every job ran, in order."""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections import defaultdict
from itertools import pairwise

import rota
from rota.cli import output
from rota.cli.errors import ExitCode, signal_exit_code
from rota.cli.supervisor import Supervisor
from rota.records import JobRecord
from rota.utils.commands import shell_join

_JOBS = 1_000
_CUSTOMERS = 40
_WORKERS = 4
_POLL_INTERVAL = 0.05


def run(store: rota.Store, url: str) -> int:
    """Run the demo, and return a failure status if a job was lost or ran out of order."""
    output.echo("What happens when a worker crashes?", bold=True)
    output.echo()
    queue = store.queue("demo", ordered=True, keep_done=86_400)
    ids = queue.enqueue_many(rota.JobSpec({"order": n}, group=f"customer-{n % _CUSTOMERS}") for n in range(_JOBS))
    output.echo(f"1. Enqueued {_JOBS:,} jobs for {_CUSTOMERS} customers. Each customer's jobs must run in order.")

    started_at = time.monotonic()
    with Supervisor() as supervisor:
        for number in range(1, _WORKERS + 1):
            name = f"worker-{number}"
            args = ["worker", "rota.cli.demo.crash_app", "--quiet", "--worker", name]
            supervisor.start(name, *args, env=os.environ | {"ROTA_URL": url})
        output.echo(f"2. Started {_WORKERS} worker processes.")
        _wait_for_backlog(queue, supervisor, _JOBS * 3 // 4)
        victim = _find_busy_worker(queue, supervisor)
        supervisor.kill(victim)
        method = "TerminateProcess" if sys.platform == "win32" else "SIGKILL"
        output.echo(f"3. Killed {victim} with {method} in the middle of its work.", fg="red")
        _wait_for_backlog(queue, supervisor, 0)
        output.echo(f"4. The other workers took over and finished after {time.monotonic() - started_at:.1f} s.")

    is_correct = _report(queue.jobs("done", after=ids[0] - 1, limit=_JOBS))
    _print_next_steps(store)
    return ExitCode.OK if is_correct else ExitCode.FAILED


def _wait_for_backlog(queue: rota.Queue, supervisor: Supervisor, target: int) -> None:
    with output.progress_bar() as progress:
        task = progress.add_task("   Running jobs", total=_JOBS)
        while supervisor.received_signal is None:
            supervisor.check()
            stats = queue.stats()
            backlog = stats.pending + stats.processing
            if backlog <= target:
                return
            progress.update(task, completed=_JOBS - backlog)
            time.sleep(_POLL_INTERVAL)
    sys.exit(signal_exit_code(supervisor.received_signal))


def _find_busy_worker(queue: rota.Queue, supervisor: Supervisor) -> str:
    """Return the worker with the newest claim, which is the least likely to finish before it is killed."""
    jobs = sorted(queue.jobs("processing"), key=lambda job: job.claimed_at or 0)
    latest_claims = {job.worker_id: job.claimed_at or 0 for job in jobs}
    return max(supervisor.children, key=lambda name: latest_claims.get(name, 0))


def _report(jobs: list[JobRecord]) -> bool:
    lost, out_of_order = _JOBS - len(jobs), _count_out_of_order(jobs)
    output.echo()
    output.echo(f"{len(jobs):8,} jobs succeeded")
    output.echo(f"{sum(job.attempts > 1 for job in jobs):8,} recovered after their lease expired")
    output.echo(f"{lost:8,} jobs were lost", fg="red" if lost else "green", bold=True)
    output.echo(f"{out_of_order:8,} jobs ran out of order", fg="red" if out_of_order else "green", bold=True)
    return not lost and not out_of_order


def _count_out_of_order(jobs: list[JobRecord]) -> int:
    """Count the jobs that started before the previous job of their group had finished."""
    runs_by_group = defaultdict(list)
    for job in jobs:
        runs_by_group[job.group].append(job.result)
    return sum(
        later["started_at"] < earlier["finished_at"]
        for runs in runs_by_group.values()
        for earlier, later in pairwise(runs)
    )


def _print_next_steps(store: rota.Store) -> None:
    # The virtual environment may not be activated.
    prefix = "" if shutil.which("rota") else f"{shell_join(sys.executable)} -m "
    output.echo()
    output.echo("Inspect the jobs, or explore the dashboard:")
    for line in (store.session.command("jobs", "demo", limit=5), "rota demo --web"):
        output.echo(f"  {prefix}{line}", fg="cyan")

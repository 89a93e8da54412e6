"""Copies a big store from SQLite to PostgreSQL and back, while ``kill -9`` interrupts it, and compares everything.

PYTHONPATH=tests python -m transfer.run --jobs 200000 --kills 5
PYTHONPATH=tests python -m transfer.run --jobs 200000 --way postgresql valkey postgresql
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from itertools import pairwise
from typing import Any

import rota
from rota.client import transfer
from support.databases import Databases
from support.postgres import Server as Postgres
from support.valkey import Server as Valkey
from support.wait import PATIENCE, until
from transfer.stores import differences, dump

_STATES = ("pending", "delayed", "lapsed", "retried", "done", "dead", "dead", "released")


def fill(store: rota.Store, jobs: int) -> None:
    """Store so many jobs in all states."""
    for number, options in enumerate(({}, {"ordered": True}, {"max_running_per_group": 2}, {"rate": "10/s"})):
        queue = store.queue(f"queue-{number}", keep_done=86_400, **options)
        for first in range(0, jobs // 4, 1_000):
            queue.enqueue_many(
                rota.JobSpec(
                    {"number": one, "text": "ä" * (one % 50)},
                    group=f"group-{one % 997}" if one % 3 else None,
                    priority=one % 2,
                    delay=3_600 if one % 8 == 1 else None,
                )
                for one in range(first, min(first + 1_000, jobs // 4))
            )
        if "rate" in options:
            continue
        for _ in range(jobs // 8_000 + 1):
            for job in queue.claim_batch("worker", 500, visibility=1):
                _end(job)


def _end(job: rota.Job) -> None:
    state = _STATES[job.id % len(_STATES)]
    if state == "done":
        job.ack({"result": job.id})
    elif state == "dead":
        job.fail(ValueError(f"number {job.id}"))
    elif state == "retried":
        job.retry("not yet", delay=600)
    elif state == "released":
        job.release(delay=600)


def copy(source: str, target: str, jobs: int, kills: int, seed: str) -> int:
    """Copy a store, kill the command so many times at random moments, and return how often it had not finished."""
    chance, unfinished = random.Random(seed), 0
    command = [sys.executable, "-m", "rota", "copy", "--from", source, "--to", target]
    with rota.open(target) as store:
        for number in range(kills):
            goal = (number + chance.random()) * jobs / kills
            process = subprocess.Popen(command)
            wait_for(process, store, goal)
            process.kill()
            unfinished += process.wait() != 0
    subprocess.run(command, check=True, timeout=5 * PATIENCE + jobs / 10)
    return unfinished


def wait_for(process: subprocess.Popen[bytes], store: rota.Store, goal: float) -> None:
    """Wait until a copy has brought so many jobs to a store, or has finished."""

    def count_arrived() -> int:
        return int(transfer.read_note(store.session.engine, "from").get("counts", {}).get("job", 0))

    until(lambda: process.poll() is not None or count_arrived() > goal)


def compare(source: str, target: str) -> list[str]:
    """Return all differences between two stores."""
    with rota.open(source) as first, rota.open(target) as second:
        dumps = dump(first), dump(second)
    for found in dumps:
        # The command adds to what people have done.
        del found["action"]
    return differences(*dumps)


def new_url(name: str, stack: ExitStack) -> str:
    """Return the URL of an empty store. What it needs is there until the end of the stack."""
    if name == "sqlite":
        return f"sqlite:///{stack.enter_context(tempfile.TemporaryDirectory())}/store.db?durability=normal"
    if name == "valkey":
        return stack.enter_context(closing(Valkey())).url()
    server = stack.enter_context(closing(Postgres()))
    return server.dsn(stack.enter_context(closing(Databases(server))).take())


def main(words: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=200_000)
    parser.add_argument("--kills", type=int, default=0)
    parser.add_argument("--seed", default="0")
    parser.add_argument("--way", nargs="+", choices=("sqlite", "postgresql", "valkey"), help="the stores, in order")
    parser.set_defaults(way=["sqlite", "postgresql", "sqlite"])
    arguments: Any = parser.parse_args(words)
    with ExitStack() as stack:
        urls = [new_url(name, stack) for name in arguments.way]
        with rota.open(urls[0]) as store:
            fill(store, arguments.jobs)
            print(*[(name, store.queue(name).stats()) for name in store.queues()], sep="\n")
        for source, target in pairwise(urls):
            begin = time.monotonic()
            kills = copy(source, target, arguments.jobs, arguments.kills, arguments.seed)
            seconds = time.monotonic() - begin
            found = compare(source, target)
            print(f"{source} to {target}: {seconds:.1f} s, {kills} kills, {len(found)} differences", flush=True)
            print(*found[:10], sep="\n")


if __name__ == "__main__":
    main()

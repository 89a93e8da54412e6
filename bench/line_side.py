"""Measure one store of one version of Rota, as ``bench.line`` asks.

Each line of the standard input names a method of ``Side`` and its arguments, as JSON, and each line of the output is
what the method returned. The program runs in the environment of the version, so it imports nothing of this project but
``rota``.
"""

from __future__ import annotations

import gc
import itertools
import json
import platform
import sqlite3
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from time import perf_counter, process_time
from typing import Any

PAYLOAD = {"id": 12345, "email": "someone@example.org", "kind": "welcome"}
WORKER = "worker"
# How many single jobs are claimed before they are acked.
HELD = 100

# Processor time and elapsed time.
Seconds = tuple[float, float]


# -- The calls of a store ----------------------------------------------------------------------------------------------


class Jobs:
    """Jobs without groups. Single calls are made in a loop without a function between, because memory takes 1 µs."""

    def __init__(self, queue: Any, claim_one: Callable[[str], Any]) -> None:
        self.queue = queue
        self.claim_one = claim_one

    def enqueue(self, groups: Sequence[str]) -> None:
        enqueue = self.queue.enqueue
        for _ in groups:
            enqueue(PAYLOAD)

    def enqueue_many(self, groups: Sequence[str]) -> None:
        self.queue.enqueue_many([PAYLOAD] * len(groups))

    def claim_batch(self, n: int) -> list[Any]:
        jobs: list[Any] = self.queue.claim_batch(WORKER, n)
        return jobs

    def ack_batch(self, jobs: list[Any]) -> int:
        count: int = self.queue.ack_batch(jobs, WORKER)
        return count


class GroupedJobs(Jobs):
    """Jobs with groups."""

    def enqueue(self, groups: Sequence[str]) -> None:
        enqueue = self.queue.enqueue
        for group in groups:
            enqueue(PAYLOAD, group=group)

    def enqueue_many(self, groups: Sequence[str]) -> None:
        from rota import JobSpec

        self.queue.enqueue_many([JobSpec(PAYLOAD, group=group) for group in groups])


class Events(GroupedJobs):
    """Events of a transport. Batches go through the queue with the same name."""

    def __init__(self, transport: Any, queue: Any) -> None:
        super().__init__(queue, transport.claim)
        self.publish = transport.publish

    def enqueue(self, groups: Sequence[str]) -> None:
        publish = self.publish
        for group in groups:
            publish(group, PAYLOAD)


class OldEvents(Events):
    """Events of a transport in version 4e289d6, which has batches of its own."""

    def __init__(self, transport: Any) -> None:
        super().__init__(transport, transport)

    def enqueue_many(self, groups: Sequence[str]) -> None:
        self.queue.publish_many([(group, PAYLOAD) for group in groups])

    def ack_batch(self, jobs: list[Any]) -> int:
        count: int = self.queue.ack_batch(jobs)
        return count


def open_old(url: str, kind: str) -> Jobs:
    """Open a queue or a transport of version 4e289d6. It prepares statements only if it is told to."""
    import rota

    options: dict[str, Any] = {"migrate": True, "prepare": True} if url.startswith("postgresql:") else {}
    store: Any = rota.open(url, **options)
    if kind == "transport":
        return OldEvents(store.transport(kind))
    queue = store.queue(kind)
    return Jobs(queue, queue.claim_one)


def open_new(url: str, kind: str) -> Jobs:
    """Open a queue or a transport."""
    import rota

    store: Any = rota.open(url, migrate=True)
    if kind == "transport":
        transport = store.transport(kind)
        # The first write decides that the queue is a transport, and it must not be one of ``store.queue``.
        transport.publish("group", PAYLOAD)
        transport.claim(WORKER).ack()
        return Events(transport, store.queue(kind))
    if kind == "queue":
        queue = store.queue(kind)
        return Jobs(queue, queue.claim_one)
    options: dict[str, Any] = {"ordered": {"ordered": True}, "limit of 3": {"max_running_per_group": 3}}
    queue = store.queue(kind, **options[kind])
    return GroupedJobs(queue, queue.claim_one)


# -- What the benchmark asks -------------------------------------------------------------------------------------------


class Side:
    """A queue or a transport, and the groups that its jobs belong to in turn."""

    def __init__(self, jobs: Jobs, groups: int, server: int) -> None:
        self._jobs = jobs
        self._groups = itertools.cycle([f"group-{number}" for number in range(groups)])
        self._server = server

    def versions(self) -> list[str]:
        """Return the versions that have to be the same on both sides."""
        found = [f"Python {platform.python_version()}", f"SQLite {sqlite3.sqlite_version}"]
        if self._server:
            import psycopg

            found.append(f"psycopg {psycopg.__version__}")
        return found

    def fill(self, jobs: int, batch: int) -> None:
        """Enqueue jobs."""
        for start in range(0, jobs, batch):
            self._enqueue(self._next_groups(min(batch, jobs - start)), batch)

    def work_off(self, jobs: int, batch: int) -> None:
        """Claim and ack jobs. PostgreSQL keeps their dead rows."""
        for _ in range(0, jobs, batch):
            self._ack(self._claim(batch, batch), batch)

    def round(self, jobs: int, batch: int) -> dict[str, Seconds]:
        """Claim, ack and enqueue so many jobs, and return the time that each step takes for one job."""
        times: dict[str, list[Seconds]] = {"enqueue": [], "claim": [], "ack": []}
        held: list[Any] = []
        size = HELD if batch == 1 else batch
        gc.collect()
        for _ in range(0, jobs, size):
            groups = self._next_groups(size)
            times["claim"].append(self._time(lambda: held.extend(self._claim(size, batch))))
            times["ack"].append(self._time(lambda: self._ack(held, batch)))
            times["enqueue"].append(self._time(partial(self._enqueue, groups, batch)))
            held.clear()
        times["claim + ack"] = times["claim"] + times["ack"]
        done = size * len(times["claim"])
        return {
            step: (sum(cpu for cpu, _ in all) / done, sum(took for _, took in all) / done)
            for step, all in times.items()
        }

    def _next_groups(self, count: int) -> list[str]:
        return list(itertools.islice(self._groups, count))

    def _enqueue(self, groups: list[str], batch: int) -> None:
        if batch == 1:
            self._jobs.enqueue(groups)
        else:
            self._jobs.enqueue_many(groups)

    def _claim(self, count: int, batch: int) -> list[Any]:
        if batch == 1:
            claim = self._jobs.claim_one
            jobs = [claim(WORKER) for _ in range(count)]
        else:
            jobs = self._jobs.claim_batch(count)
        assert len(jobs) == count
        return jobs

    def _ack(self, jobs: list[Any], batch: int) -> None:
        if batch == 1:
            assert all(job.ack() for job in jobs)
        else:
            assert self._jobs.ack_batch(jobs) == len(jobs)

    def _time(self, run: Callable[[], object]) -> Seconds:
        server = server_seconds(self._server)
        start, cpu = perf_counter(), process_time()
        run()
        cpu, took = process_time() - cpu, perf_counter() - start
        return cpu + server_seconds(self._server) - server, took


def server_seconds(server: int) -> float:
    """Return the processor time of all processes of a PostgreSQL server, or 0 without one."""
    if not server:
        return 0.0
    nanoseconds = 0
    for child in Path(f"/proc/{server}/task/{server}/children").read_text().split():
        # A process of the server can end at any time, such as one that cleans tables.
        with suppress(FileNotFoundError, ProcessLookupError):
            nanoseconds += int(Path(f"/proc/{child}/schedstat").read_text().split()[0])
    return nanoseconds / 1e9


def main(version: str, url: str, kind: str, groups: str, server: str) -> None:
    side = Side((open_old if version == "old" else open_new)(url, kind), int(groups), int(server))
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        print(json.dumps(getattr(side, method)(*arguments)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])

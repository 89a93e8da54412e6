"""Measure how long jobs keep a Valkey or Redis server busy.

    python -m bench.valkey [--rounds 9] [--due 1000000]

``ROTA_TEST_VALKEY`` is the program of the server, as for the tests. One thread of the server runs all commands, so its
processor time limits how many jobs all workers together can do. Linux shows this time in ``/proc``. The commands are
sent many at once, because the server takes longer to read and answer a single one than to run it.

The unit is one plain SET of the same payload to a new key. Each round begins with SETs, and the medians of all rounds
count. At the end, jobs become ready or expire at one instant, and the longest of the calls that follow is shown.
"""

from __future__ import annotations

import argparse
import random
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

import hiredis

from rota.core.models import NewJob
from rota.core.rules import DEFAULT_JOB_OPTIONS
from rota.core.validation import new_worker_id
from rota.engines import open_engine
from rota.engines.valkey.admin import key_prefix
from rota.engines.valkey.functions import Functions
from rota.engines.valkey.jobs import read_claims, to_claim, write_job, write_request

sys.path.insert(0, str(Path(__file__).parent.parent / "tests"))
from support.valkey import Server

PAYLOAD = '"' + "x" * 118 + '"'
GROUPS = 100_000
WORKER = new_worker_id()
STEPS = ("enqueue", "claim", "ack")
# How many SETs a job may take in all steps together, by the number of groups and the size of the batches.
GOALS = {(0, 1): 40, (0, 100): 10, (GROUPS, 1): 60, (GROUPS, 100): 30}
JOBS = {1: 2_000, 100: 10_000}
# As many as take about as long as the jobs.
SETS = 30_000
HOUR = 3_600_000_000
LONGEST_CALL = 30  # Milliseconds.


class Pipeline:
    """A connection that sends many commands at once."""

    def __init__(self, server: Server) -> None:
        process = server.process.pid
        self._times = Path(f"/proc/{process}/task/{process}/schedstat")
        self._connection = socket.create_connection(("127.0.0.1", server.port))

    def _read_time(self) -> float:
        """Return the processor time of the server's main thread in microseconds."""
        return int(self._times.read_text().split()[0]) / 1000

    def run(self, commands: Sequence[Sequence[Any]]) -> tuple[float, list[Any]]:
        """Return the processor time that the commands took, and their replies."""
        texts = [hiredis.pack_command(tuple(command)) for command in commands]
        end = b"the end"
        data = bytearray()
        before = self._read_time()
        self._connection.sendall(b"".join((*texts, hiredis.pack_command(("ECHO", end)))))
        # The replies are parsed later, because the server would share its processor's cache with the parser.
        while not data.endswith(end + b"\r\n"):
            data += self._connection.recv(1 << 20)
        took = self._read_time() - before
        reader = hiredis.Reader()
        reader.feed(bytes(data))
        replies = [reader.gets() for _ in texts]
        for reply in replies:
            if isinstance(reply, hiredis.ReplyError):
                raise reply
        return took, replies

    def measure_set(self) -> float:
        """Return how long a plain SET takes."""
        keys = [f"key-{number}" for number in range(SETS)]
        took, _ = self.run([("SET", key, PAYLOAD) for key in keys])
        self.run([("DEL", *keys)])
        return took / SETS


class Line:
    """A queue whose functions are called without the rest of the library."""

    def __init__(self, pipeline: Pipeline, name: str, groups: int) -> None:
        self._pipeline, self._prefix, self._groups = pipeline, key_prefix(name), groups
        self._functions = Functions(as_scripts=False, is_cluster=False)
        self.enqueue(range(groups), 1000)

    def call(self, name: str, calls: Sequence[Sequence[Any]], now: int | None = None) -> tuple[float, list[Any]]:
        """Call a function many times."""
        return self._pipeline.run([self._functions.command(name, (self._prefix, now, *values)) for values in calls])

    def enqueue(self, groups: Sequence[int], batch: int) -> float:
        """Enqueue a job for each group, and return how long that took."""
        records = [
            write_job(NewJob(PAYLOAD, DEFAULT_JOB_OPTIONS, group=f"group-{group}" if self._groups else None))[1]
            for group in groups
        ]
        return self.call("enqueue_plain", [records[at : at + batch] for at in range(0, len(records), batch)])[0]

    def measure(self, batch: int) -> list[float]:
        """Return how long a job takes in each step."""
        jobs = JOBS[batch]
        enqueueing = self.enqueue([random.randrange(self._groups or 1) for _ in range(jobs)], batch)
        claiming, replies = self.call("claim", [(write_request(WORKER, batch, None, None, False),)] * (jobs // batch))
        claims = [read_claims(WORKER, reply) for reply in replies]
        assert sum(map(len, claims)) == jobs
        acking, _ = self.call("ack", [(b"".join(map(to_claim, some)),) for some in claims])
        return [took / jobs for took in (enqueueing, claiming, acking)]


def new_line(pipeline: Pipeline, server: Server, name: str, groups: int = 0) -> Line:
    """Create a queue. With groups, each has a waiting job."""
    engine = open_engine(server.url(), {}, None)
    engine.queue(name, {}).enqueue(NewJob(PAYLOAD, DEFAULT_JOB_OPTIONS, group="first" if groups else None))
    engine.close()
    return Line(pipeline, name, groups)


def compare_jobs(server: Server, rounds: int) -> None:
    """Compare jobs with SETs, and print the result."""
    pipeline = Pipeline(server)
    lines = {groups: new_line(pipeline, server, f"{groups} groups", groups) for groups in (0, GROUPS)}
    times: dict[tuple[int, int], list[list[float]]] = {case: [] for case in GOALS}
    for _ in range(rounds):
        for groups, batch in GOALS:
            times[groups, batch].append([pipeline.measure_set(), *lines[groups].measure(batch)])
    for (groups, batch), each in times.items():
        title = f"{groups or 'no'} groups, {'one by one' if batch == 1 else f'in batches of {batch}'}"
        steps = ", ".join(f"{step} {median(took[at] for took in each):.1f}" for at, step in enumerate(STEPS, 1))
        sums = [sum(took[1:]) / took[0] for took in each]
        missed = " MISSED" if median(sums) > GOALS[groups, batch] else ""
        print(f"{title}: {median(sums):.1f} SETs{missed}, rounds {' '.join(f'{one:.1f}' for one in sums)}")
        print(f"    µs: SET {median(took[0] for took in each):.2f}, {steps}", flush=True)


def measure_cleaning(server: Server, jobs: int) -> None:
    """Let jobs become ready or expire at one instant, and print how long the calls take that come after it."""
    for title, option in (("became ready", "delay"), ("expired", "expires")):
        pipeline = Pipeline(server)
        line = new_line(pipeline, server, title)
        now = time.time_ns() // 1000
        records = write_job(NewJob(PAYLOAD, DEFAULT_JOB_OPTIONS, **{option: HOUR}))  # type: ignore[arg-type]
        for _ in range(jobs // 1000):
            line.call("enqueue", [records * 1000], now)
        for name, values in (("claim", (write_request(WORKER, 1, None, None, False),)), ("sweep", ())):
            calls = [line.call(name, [values], now + HOUR + 1)[0] / 1000 for _ in range(jobs // 1000)]
            missed = " MISSED" if max(calls) > LONGEST_CALL else ""
            print(f"{jobs} jobs {title}, {name}: median {median(calls):.1f} ms, longest {max(calls):.1f} ms{missed}")
        server.execute("FLUSHDB")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.valkey")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--due", type=int, default=1_000_000, help="how many jobs become ready at one instant")
    options = parser.parse_args()
    server = Server()
    try:
        compare_jobs(server, options.rounds)
        server.execute("FLUSHDB")
        measure_cleaning(server, options.due)
    finally:
        server.close()


if __name__ == "__main__":
    main()

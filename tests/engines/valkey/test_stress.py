"""Kills servers and clients under load. No confirmed job may be lost, resurrected or reordered."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import inf
from pathlib import Path

import pytest

import rota
from support.valkey import Cluster, Server
from support.wait import WAIT_TIMEOUT, until
from support.workers import is_empty

from .stress import Event

PROCESSES = 4


class Processes:
    """The client processes, each with its own log."""

    def __init__(self, url: str, partitions: int, folder: Path) -> None:
        self._arguments = url, str(partitions)
        self._folder = folder
        self._logs: list[Path] = []
        self._running = [self._start() for _ in range(PROCESSES)]
        until(lambda: all(log.exists() and log.stat().st_size for log in self._logs))

    def _start(self) -> subprocess.Popen[bytes]:
        seed = str(len(self._logs))
        self._logs.append(self._folder / f"{seed}.log")
        return subprocess.Popen(
            [sys.executable, "-m", "engines.valkey.stress", *self._arguments, seed, self._logs[-1]],
            stdin=subprocess.PIPE,
            cwd=Path(__file__).parents[2],
        )

    def kill_one(self) -> None:
        """Kill the oldest process, and start another one."""
        with self._running.pop(0) as process:
            process.kill()
        self._running.append(self._start())

    def count_acks(self) -> int:
        """Return how many acks were confirmed."""
        return sum(log.read_text().count("acked") for log in self._logs if log.exists())

    def wait_for_acks(self, count: int) -> None:
        """Wait until this many more acks are confirmed."""
        target = self.count_acks() + count
        until(lambda: self.count_acks() >= target)

    def events(self) -> list[Event]:
        """Return the events from all logs."""
        return [Event(*json.loads(line)) for log in self._logs if log.exists() for line in log.read_text().splitlines()]

    def stop(self) -> None:
        """Stop all processes gracefully."""
        for process in self._running:
            assert process.stdin is not None
            process.stdin.close()
            assert process.wait(WAIT_TIMEOUT) == 0

    def close(self) -> None:
        """Kill all processes."""
        for process in self._running:
            with process:
                process.kill()


def find_overtaken(events: Iterable[Event]) -> Iterator[tuple[Event, Event]]:
    """Yield pairs of jobs in a group where the second was claimed before the first could have finished."""
    groups: dict[str, dict[int, dict[str, Event]]] = defaultdict(lambda: defaultdict(dict))
    for event in sorted(events):
        if event.group is not None:
            groups[event.group][event.id].setdefault(event.kind, event)
    for jobs in groups.values():
        for (_, first), (_, second) in pairwise(sorted(jobs.items())):
            finished_at = first["tried"].at if "tried" in first else inf
            if "claimed" in second and second["claimed"].at < finished_at:
                yield next(iter(first.values())), second["claimed"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("topology", "partitions", "kills"),
    [("standalone", 1, 6), ("cluster", 4, 6)],
)
def test_kills_lose_nothing_that_was_confirmed(tmp_path: Path, topology: str, partitions: int, kills: int) -> None:
    """Contract: C10, L5, L11, L12, Q13."""
    deployment = Server(durable=True) if topology == "standalone" else Cluster(durable=True)
    servers = [deployment] if isinstance(deployment, Server) else deployment.servers
    url = deployment.url().replace("snapshot", "full")
    processes = Processes(url, partitions, tmp_path)
    try:
        for number in range(kills):
            processes.wait_for_acks(50)
            server = random.Random(number).choice(servers)
            server.crash()
            server.start()
            processes.kill_one()
        processes.wait_for_acks(50)
        processes.stop()
        events = processes.events()
        with rota.open(url) as store:
            queue = store.queue("stress")
            remaining = set[int]()
            while not is_empty(queue):
                jobs = queue.claim_batch("last", 1000, wait=WAIT_TIMEOUT)
                assert jobs, "stranded"
                remaining.update(job.id for job in jobs)
                assert queue.ack_batch(jobs, "last") == len(jobs)
    finally:
        processes.close()
        deployment.close()

    counts: dict[str, Counter[int]] = defaultdict(Counter)
    for event in events:
        counts[event.kind][event.id] += 1
    assert counts["enqueued"].keys() - counts["tried"].keys() - remaining == set(), "lost"
    assert counts["acked"].keys() & remaining == set(), "resurrected"
    assert [id for kind in ("enqueued", "acked") for id, count in counts[kind].items() if count > 1] == [], "duplicated"
    assert list(find_overtaken(events)) == []

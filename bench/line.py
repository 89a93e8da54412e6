"""Compare this version of Rota with version 4e289d6 in one run.

Install the old version in an environment of its own, with the same Python::

    git worktree add ../old 4e289d6
    python -m venv ../old/.venv && ../old/.venv/bin/pip install '../old[postgres]'
    python -m bench.line --old ../old/.venv/bin/python [memory] [sqlite] [postgresql]

The versions take turns, and each keeps its store open in a process of its own. A rate is the old time divided by the
new time, and the median of all rounds counts. The time is processor time, on PostgreSQL also that of the server's
processes, which Linux shows in ``/proc``. Elapsed time stands beside it.
"""

from __future__ import annotations

import argparse
import itertools
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

GOAL = 0.9
PROGRAM = Path(__file__).with_name("line_side.py")
STEPS = ("enqueue", "claim", "ack", "claim + ack")


@dataclass(frozen=True)
class Case:
    """A backlog, and how it is worked on: by the old version as ``old``, by the new one as each of ``new``."""

    title: str
    old: str
    new: tuple[str, ...]
    # The jobs of a round, by the size of the batches. 1 stands for single calls.
    rounds: dict[int, int]
    backlog: int
    groups: int = 1_000
    # So many jobs are claimed and acked before the first round.
    done_before: int = 0


QUEUE = ("queue", ("queue",))
TRANSPORT = ("transport", ("transport",))
# The old version has no groups in queues, so its transport is compared with them, but there is no goal.
ALL_GROUPS = ("transport", ("transport", "ordered", "limit of 3"))
GROUPED = {1: 300, 32: 1_600, 450: 4_500}

CASES = {
    "memory": (
        Case("queue", *QUEUE, {1: 20_000, 128: 20_000}, 10_000),
        Case("1,000 groups", *ALL_GROUPS, {1: 20_000}, 20_000),
        Case("1,000,000 groups", *TRANSPORT, {1: 50_000}, 1_000_000, groups=1_000_000),
    ),
    "sqlite": (
        Case("queue", *QUEUE, {1: 1_000, 128: 10_000}, 10_000),
        Case("1,000 groups", *ALL_GROUPS, {1: 1_000, 128: 5_000}, 10_000),
    ),
    "postgresql": (
        Case("queue", *QUEUE, {1: 300, 128: 5_000}, 10_000),
        Case("1,000 groups", *ALL_GROUPS, GROUPED, 10_000),
        Case("100,000 groups", *TRANSPORT, GROUPED, 100_000, groups=100_000),
        Case("queue, 300,000 jobs later", *QUEUE, {1: 300, 128: 5_000}, 10_000, done_before=300_000),
        Case("1,000 groups, 300,000 jobs later", *TRANSPORT, GROUPED, 10_000, done_before=300_000),
    ),
}

# What a side took in each round: processor time and elapsed time for one job, by step.
Rounds = list[dict[str, tuple[float, float]]]
# Makes a store for a version, and returns its URL and the process id of its server.
NewStore = Callable[[str], tuple[str, int]]


class Side:
    """A store that is measured in a process of its own."""

    def __init__(self, python: str, version: str, url: str, kind: str, groups: int, server: int) -> None:
        self.kind = kind
        command = [python, "-E", str(PROGRAM), version, url, kind, str(groups), str(server)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the ``Side`` in the other process."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps([method, *arguments]), file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        if not answer:
            raise SystemExit(f"{self._process.args!r} has failed, see above")
        return json.loads(answer)

    def close(self) -> None:
        """Let the process end."""
        self._process.communicate()


@dataclass(frozen=True)
class Comparison:
    """The rounds of the old version and of the new one."""

    title: str
    old: Rounds
    new: Rounds
    goals: tuple[str, ...]

    def rates(self, step: str, time: int = 0) -> list[float]:
        """Return the old time divided by the new time in each round. ``time``: 0 for processor time, 1 for elapsed."""
        return [old[step][time] / new[step][time] for old, new in zip(self.old, self.new, strict=True)]

    def missed(self) -> list[str]:
        """Return the steps that are slower than the goal."""
        return [step for step in self.goals if median(self.rates(step)) < GOAL]

    def print_rounds(self) -> None:
        """Print all rounds, with the times in microseconds."""
        print(self.title)
        for step in STEPS:
            old, new = (median(one[step][0] for one in rounds) * 1e6 for rounds in (self.old, self.new))
            rates = self.rates(step)
            print(
                f"  {step:<12} old {old:7.2f} new {new:7.2f}  rate {median(rates):.2f}"
                f"  elapsed {median(self.rates(step, 1)):.2f}  rounds {' '.join(f'{rate:.2f}' for rate in rates)}",
                flush=True,
            )

    def row(self) -> str:
        """Return the medians as a row of a table, with elapsed time in parentheses."""
        missed = self.missed()
        cells = [self.title]
        for step in STEPS:
            rate, elapsed = median(self.rates(step)), median(self.rates(step, 1))
            shown = f"**{rate:.2f}**" if step in missed else f"{rate:.2f}"
            cells.append(f"{shown} ({elapsed:.2f})")
        return f"| {' | '.join(cells)} |"


def compare(engine: str, case: Case, old_python: str, new_store: NewStore, rounds: int) -> Iterator[Comparison]:
    """Measure a case with each size of batches and each kind of groups."""
    with ExitStack() as stack:
        sides: list[Side] = []
        for kind in (case.old, *case.new):
            version, python = ("new", sys.executable) if sides else ("old", old_python)
            url, server = new_store(version)
            sides.append(Side(python, version, url, kind, case.groups, server))
            stack.callback(sides[-1].close)
        versions = [side.call("versions") for side in sides]
        if versions[0] != versions[1]:
            raise SystemExit(f"the environments differ: {versions[0]} and {versions[1]}")
        for side in sides:
            # A transport in memory keeps an event without encoding it only if the event is published alone.
            side.call("fill", case.backlog + case.done_before, 1 if engine == "memory" else 5_000)
            side.call("work_off", case.done_before, 500)
        for batch, jobs in case.rounds.items():
            old, *new = alternate(sides, jobs, batch, rounds)
            for side, result in zip(sides[1:], new, strict=True):
                title = f"{engine}, {case.title}, {'single' if batch == 1 else f'batches of {batch}'}"
                goals: tuple[str, ...] = ()
                if side.kind != case.old:
                    title += f", {side.kind}"
                elif engine == "PostgreSQL" and batch == 1:
                    goals = ("enqueue", "claim", "ack")
                else:
                    goals = ("claim + ack",)
                yield Comparison(title, old, result, goals)


def alternate(sides: list[Side], jobs: int, batch: int, rounds: int) -> list[Rounds]:
    """Let the sides take turns, every other time in reverse order."""
    results: list[Rounds] = [[] for _ in sides]
    turns = list(zip(sides, results, strict=True))
    for side in sides:
        side.call("round", batch, batch)
    for _ in range(rounds):
        for side, result in turns:
            result.append(side.call("round", jobs, batch))
        turns.reverse()
    return results


# -- Stores ------------------------------------------------------------------------------------------------------------


@contextmanager
def memory() -> Iterator[NewStore]:
    """Name the store of a process."""
    yield lambda version: ("memory://", 0)


@contextmanager
def files(durability: str) -> Iterator[NewStore]:
    """Name new files where temporary files are stored."""
    with tempfile.TemporaryDirectory(prefix="rota-bench-") as folder:
        numbers = itertools.count()
        yield lambda version: (f"sqlite:///{folder}/{next(numbers)}.db?durability={durability}", 0)


@contextmanager
def databases() -> Iterator[NewStore]:
    """Create databases. Each version has a server, so that the work of all its processes can be counted."""
    sys.path.insert(0, str(Path(__file__).parent.parent / "tests"))
    from support.postgres import Server

    with ExitStack() as stack:
        servers = {}
        for version in ("old", "new"):
            servers[version] = Server(settings=("synchronous_commit=off", "autovacuum=off"))
            stack.callback(servers[version].close)
        yield lambda version: (servers[version].dsn(servers[version].create_database()), servers[version].process.pid)


STORES = {
    "memory": {"memory": memory()},
    "sqlite": {"SQLite normal": files("normal"), "SQLite full": files("full")},
    "postgresql": {"PostgreSQL": databases()},
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.line")
    parser.add_argument("engines", nargs="*", metavar="engine", help=f"{', '.join(CASES)}; default: all")
    parser.add_argument("--old", required=True, metavar="PYTHON", help="the Python of the old version's environment")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--case", action="append", help="measure only the case with this title")
    options = parser.parse_args()
    if unknown := set(options.engines) - set(CASES):
        parser.error(f"no such engine: {', '.join(unknown)}")
    done = []
    for engine in options.engines or CASES:
        for title, stores in STORES[engine].items():
            with stores as new_store:
                for case in CASES[engine]:
                    if options.case and case.title not in options.case:
                        continue
                    for comparison in compare(title, case, options.old, new_store, options.rounds):
                        comparison.print_rounds()
                        done.append(comparison)
    print("\nRate of processor time (of elapsed time); below the goal in bold:\n")
    print(f"| | {' | '.join(STEPS)} |\n|---|{'---|' * len(STEPS)}")
    for comparison in done:
        print(comparison.row())


if __name__ == "__main__":
    main()

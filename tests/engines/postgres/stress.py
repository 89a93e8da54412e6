"""Many threads enqueue, claim and settle in one queue, while transactions are rolled back and connections are killed.

`StressTest.run` returns the problems it detected.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, NamedTuple

import psycopg

from rota.engines import open_engine
from rota.engines.protocol import Engine
from rota.errors import EngineBusy, EngineUnavailable, LeaseLost, OutcomeUnknown, TransactionAborted
from rota.model.rows import Claim, ClaimRequest, JobOptions, NewJob, Outcome, Settlement

QUEUE = "stress"
TIMEOUT = 60.0

# The invariants of scans.sql and groups.sql, which must hold in every snapshot. Each row is a violation.
INVARIANTS = """
WITH per_group AS (
    SELECT group_key, count(*) FILTER (WHERE stage IN ('ready', 'held', 'throttled')) AS heads,
        count(*) FILTER (WHERE stage = 'running') AS running, count(*) FILTER (WHERE stage = 'blocked') AS blocked,
        (SELECT max(max_running_per_group) FROM rota.queues) AS max_running
    FROM rota.jobs GROUP BY group_key
), entries AS (
    SELECT stage, sort_key FROM rota.jobs UNION ALL SELECT 'dirty_groups', sort_key FROM rota.dirty_groups
), ranges AS MATERIALIZED (
    SELECT r.* FROM rota.scan_ranges r LEFT JOIN rota.scan_cursors USING (queue)
    WHERE next_xid IS NULL OR xid >= next_xid OR xid = ANY (open_xids)
)
SELECT 'several heads: ' || group_key FROM per_group WHERE heads > 1
UNION ALL SELECT 'over the limit: ' || group_key FROM per_group WHERE heads + running > max_running
UNION ALL SELECT 'stranded: ' || group_key FROM per_group
    WHERE blocked > 0 AND heads = 0 AND (running < max_running) IS NOT FALSE
        AND group_key NOT IN (SELECT group_key FROM rota.dirty_groups)
UNION ALL SELECT 'wrong size: ' || group_key FROM (
    SELECT group_key, size FROM rota.groups UNION ALL SELECT group_key, size_change FROM rota.dirty_groups
    UNION ALL SELECT group_key, -1 FROM rota.jobs) sizes GROUP BY group_key HAVING sum(size) <> 0
UNION ALL SELECT 'outside every scan range: ' || stage FROM entries
    WHERE NOT EXISTS (SELECT FROM ranges WHERE kind = stage AND sort_key BETWEEN low AND high)
"""


class Run(NamedTuple):
    """An interval during which a worker certainly held a job's lease."""

    job: int
    group: str
    requested: float
    """When the claim was sent."""
    started: float
    ended: float
    outcome: str


@dataclass
class StressTest:
    """A workload. `kills` terminates connections.

    `transactions` and `exchanges` are the fractions of the settlements that are transactional, or that also claim.
    """

    options: dict[str, Any]
    groups: int = 8
    batch: int = 4
    visibility: float = 600.0
    priorities: int = 2
    outcomes: tuple[Outcome, ...] = ("ack",)
    abandon_rate: float = 0.0
    transactions: float = 0.0
    kills: bool = False
    exchanges: float = 0.0
    seed: int = 0
    stored: dict[int, tuple[str, float, float]] = field(default_factory=dict, init=False)
    runs: list[Run] = field(default_factory=list, init=False)
    problems: list[str] = field(default_factory=list, init=False)

    def run(self, url: str, seconds: float, publishers: int = 2, workers: int = 5) -> list[str]:
        stopping, done = threading.Event(), threading.Event()
        self._publishing = publishers
        with contextlib.ExitStack() as stack:
            engines = [stack.enter_context(connect(url)) for _ in range(3)]
            engines[0].queue(QUEUE, self.options).claim(ClaimRequest("first", 1))
            threads = [self._thread(self._publish, engines[n % 3], n, stopping) for n in range(publishers)]
            threads += [self._thread(self._work, engines[n % 3], n, stopping) for n in range(workers)]
            others = [self._thread(self._check_invariants, url, done)]
            if self.kills:
                others.append(self._thread(self._kill, url, stopping))
            time.sleep(seconds)
            stopping.set()
            for thread in threads:
                thread.join(TIMEOUT)
                if thread.is_alive():
                    self.problems.append(f"{thread.name} has not ended")
            done.set()
            for thread in others:
                thread.join(TIMEOUT)
            remaining = engines[0].queue(QUEUE, {}).stats()
            if remaining.pending or remaining.processing:
                self.problems.append(
                    f"stranded: {remaining.pending} pending and {remaining.processing} processing jobs"
                )
        return self.problems + self._check_history()

    def _thread(self, work: Callable[..., None], *args: Any) -> threading.Thread:
        def guarded() -> None:
            try:
                work(*args)
            except Exception as error:
                self.problems.append(f"{work.__name__}: {error!r}")

        thread = threading.Thread(target=guarded, name=f"{work.__name__} {args[1:2]}", daemon=True)
        thread.start()
        return thread

    def _publish(self, engine: Engine, number: int, stopping: threading.Event) -> None:
        rng = random.Random(f"{self.seed} publish {number}")
        options = JobOptions(round(self.visibility * 1e6), None, 0, 0, None)
        queue = engine.queue(QUEUE, {})
        while not stopping.is_set():
            group = f"group {rng.randrange(self.groups)}"
            jobs = [NewJob("1", options, group=group, priority=rng.randrange(self.priorities))] * rng.choice(
                [1, 1, 1, 3]
            )
            started = time.monotonic()
            with contextlib.suppress(EngineBusy, EngineUnavailable, OutcomeUnknown, TransactionAborted):
                if rng.random() < 0.8:
                    results = queue.enqueue(jobs)
                else:
                    transaction = engine.begin()
                    results = transaction.queue(queue).enqueue(jobs)
                    time.sleep(rng.choice([0, 0, 0.02]) * rng.random())
                    if rng.random() < 0.3:
                        transaction.rollback()
                        continue
                    transaction.commit(lambda: None)
                self.stored.update({result.id: (group, started, time.monotonic()) for result in results})
            if rng.random() < 0.05 and len(self.stored) > len(self.runs) + 200:
                time.sleep(0.05)
        self._publishing -= 1

    def _work(self, engine: Engine, number: int, stopping: threading.Event) -> None:
        rng = random.Random(f"{self.seed} work {number}")
        queue = engine.queue(QUEUE, {})
        idle_since = exchanged_at = time.monotonic()
        successors: list[Claim] = []
        while self._publishing or time.monotonic() - idle_since < 2 + self.visibility * (self.visibility < 10):
            requested = exchanged_at if successors else time.monotonic()
            request = ClaimRequest(f"worker {number}", rng.randint(1, self.batch))
            try:
                claims, successors = successors or queue.claim(request).claims, []
            except EngineBusy, EngineUnavailable, OutcomeUnknown:
                # If the claim did commit, its leases will expire.
                continue
            if not claims:
                if not self._publishing and is_drained(queue):
                    return
                time.sleep(0.005)
                continue
            started = time.monotonic()
            if rng.random() < 0.02:
                time.sleep(rng.random() * 0.02)
            ended, outcome = time.monotonic(), "abandoned"
            if rng.random() < self.exchanges:
                exchanged_at, outcome = time.monotonic(), "unknown"
                with contextlib.suppress(EngineBusy, EngineUnavailable, OutcomeUnknown):
                    states, result = queue.exchange(claims, request._replace(n=self.batch))
                    successors = result.claims
                    # A skipped job was only locked for a moment, and a worker would try it again.
                    skipped = [
                        Settlement(each, "ack") for each, state in zip(claims, states, strict=True) if state is None
                    ]
                    outcome = "ack" if False not in [*states, *queue.settle(skipped)] else "lost"
            elif rng.random() >= self.abandon_rate:
                outcome = self._settle(engine, claims, rng)
            for claim in claims:
                expired = requested + claim.visibility / 1e6
                assert claim.group is not None
                self.runs.append(Run(claim.id, claim.group, requested, started, min(ended, expired), outcome))
            idle_since = time.monotonic()

    def _settle(self, engine: Engine, claims: list[Claim], rng: random.Random) -> str:
        queue = engine.queue(QUEUE, {})
        outcome = rng.choice(self.outcomes)
        settlements = [Settlement(claim, outcome, delay=0 if outcome == "retry" else None) for claim in claims]
        in_transaction = rng.random() < self.transactions
        while True:
            try:
                if not in_transaction:
                    return outcome if all(queue.settle(settlements)) else "lost"
                transaction = engine.begin()
                if rng.random() < 0.5:
                    transaction.connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                    transaction.connection.execute("SELECT 1")
                    time.sleep(rng.random() * 0.005)
                transaction.queue(queue).settle(settlements, strict=True)
                time.sleep(rng.choice([0, 0, 0.02]) * rng.random())
                if rng.random() < 0.7:
                    transaction.commit(lambda: None)
                    return outcome
                transaction.rollback()
                in_transaction = False
            except TransactionAborted:
                transaction.rollback()
            except EngineBusy, EngineUnavailable, OutcomeUnknown, psycopg.Error:
                return "unknown"
            except LeaseLost:
                transaction.rollback()
                return "lost"

    def _check_invariants(self, url: str, done: threading.Event) -> None:
        with psycopg.connect(url, autocommit=True, application_name="watch") as connection:
            while not done.wait(0.03):
                broken = connection.execute(INVARIANTS).fetchall()
                if broken and len(self.problems) < 10:
                    self.problems.append(f"in one snapshot: {broken[:3]}")

    def _kill(self, url: str, stopping: threading.Event) -> None:
        with psycopg.connect(url, autocommit=True, application_name="watch") as connection:
            while not stopping.wait(0.05):
                connection.execute(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database()"
                    " AND pid <> pg_backend_pid() AND application_name <> 'watch' ORDER BY random() LIMIT 1"
                )

    def _check_history(self) -> list[str]:
        problems = []
        ended = {run.job for run in self.runs if run.outcome in ("ack", "fail", "unknown")}
        if lost := self.stored.keys() - ended - ({run.job for run in self.runs} if self.kills else set()):
            problems.append(f"lost: {len(lost)} of {len(self.stored)} jobs, for example {min(lost)}")
        by_job, by_group = defaultdict(list), defaultdict(list)
        for run in sorted(self.runs, key=lambda run: run.started):
            if run.ended < run.started:
                continue  # The lease may have expired before the claim returned, so its successor could start first.
            by_job[run.job].append(run)
            by_group[run.group].append(run)
        for runs in by_job.values():
            for earlier, later in pairwise(runs):
                if later.started < earlier.ended or earlier.outcome in ("ack", "fail"):
                    problems.append(f"run twice: {earlier}, {later}")
        limit = 1 if self.options.keys() & {"ordered", "transport"} else self.options.get("max_running_per_group")
        for group, runs in by_group.items():
            if limit is not None and (peak := peak_concurrency(runs)) > limit:
                problems.append(f"{peak} jobs of {group} ran at the same time")
            if self.options.keys() & {"ordered", "transport"} and (wrong := self._overtaken(runs)):
                problems.append(f"out of order in {group}: {wrong}")
        return problems[:5]

    def _overtaken(self, runs: list[Run]) -> tuple[int, int] | None:
        """Return a job and an earlier one that it overtook, although that one was committed before the claim."""
        first = {run.job: run for run in reversed(runs)}
        latest = runs[0]
        for run in sorted(first.values(), key=lambda run: run.started):
            if run.job < latest.job and run.job in self.stored and self.stored[run.job][2] < latest.requested:
                return latest.job, run.job
            latest = max(latest, run, key=lambda run: run.job)
        return None


def peak_concurrency(runs: list[Run]) -> int:
    events = sorted([(run.started, 1) for run in runs] + [(max(run.ended, run.started), -1) for run in runs])
    running = peak = 0
    for _, change in events:
        running += change
        peak = max(peak, running)
    return peak


@contextlib.contextmanager
def connect(url: str) -> Iterator[Engine]:
    engine = open_engine(url, {"create": True, "notify": False, "options": "-c synchronous_commit=off"}, None)
    try:
        yield engine
    finally:
        engine.close()


def is_drained(queue: Any) -> bool:
    with contextlib.suppress(EngineUnavailable):
        stats = queue.stats()
        return not (stats.pending or stats.processing)
    return False

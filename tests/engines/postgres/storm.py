"""Many threads enqueue, claim and settle in one queue, while transactions are rolled back and connections are killed.

``Storm.run`` returns a report: a list of sentences that say what went wrong.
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

import rota
from rota.core.models import Claim, JobOptions, NewJob, Outcome, Settlement
from rota.engines import open_engine
from rota.engines.protocol import Engine
from rota.errors import EngineBusy, EngineUnavailable, LeaseLost, OutcomeUnknown, TransactionAborted

QUEUE = "storm"
PATIENCE = 60.0
# A claim that is older than its deadline less this was perhaps taken over, because the clocks of logs differ a little.
MARGIN = 0.05

# What must hold in every snapshot.
INVARIANTS = """
WITH heads AS (
    SELECT h."group" AS name, running, (SELECT count(*) FROM rota.line l WHERE l.id = h.id) AS entries
    FROM rota.heads h JOIN rota.jobs j ON j.id = h.id),
ahead AS (
    SELECT name, count(*) FILTER (WHERE NOT running) AS places, count(*) AS taken,
        NOT (array_agg(running ORDER BY moved DESC))[1] AS place_is_last
    FROM (SELECT "group" AS name, running, moved FROM rota.jobs WHERE stage >= 4 AND "group" IS NOT NULL
        UNION ALL SELECT name, running, NULL FROM heads) places GROUP BY name),
waiting AS (SELECT DISTINCT "group" AS name FROM rota.jobs WHERE stage = 1),
line AS (SELECT max(max_running_per_group) AS most FROM rota.queues)
SELECT 'two jobs have the place of ' || name FROM ahead WHERE places > 1
UNION ALL SELECT 'the place is not the last entry of ' || name FROM ahead WHERE places = 1 AND NOT place_is_last
UNION ALL SELECT 'more jobs than allowed run in ' || name FROM ahead, line WHERE taken > most
UNION ALL SELECT 'the line has ' || entries || ' entries of ' || name FROM heads WHERE entries <> (NOT running)::integer
UNION ALL SELECT 'nothing will look at ' || name FROM waiting LEFT JOIN ahead USING (name), line
    WHERE coalesce(places, 0) = 0 AND coalesce(coalesce(taken, 0) < most, true)
        AND name NOT IN (SELECT unnest(coalesce(groups, ARRAY["group"])) FROM rota.notices)
"""


class Run(NamedTuple):
    """The time in which a worker certainly had a job."""

    job: int
    group: str
    asked: float
    """When the worker began to claim."""
    began: float
    ended: float
    outcome: str


@dataclass
class Storm:
    """``transactions``: the share of settlements in their own transaction. ``kills``: connections die all the time."""

    options: dict[str, Any]
    groups: int = 8
    batch: int = 4
    visibility: float = 600.0
    priorities: int = 2
    outcomes: tuple[Outcome, ...] = ("ack",)
    lapses: float = 0.0
    transactions: float = 0.0
    kills: bool = False
    seed: int = 0
    stored: dict[int, tuple[str, float, float]] = field(default_factory=dict, init=False)
    runs: list[Run] = field(default_factory=list, init=False)
    problems: list[str] = field(default_factory=list, init=False)

    def run(self, url: str, seconds: float, publishers: int = 2, workers: int = 5) -> list[str]:
        stopping, done = threading.Event(), threading.Event()
        self._publishing = publishers
        with contextlib.ExitStack() as stack:
            engines = [stack.enter_context(opened(url)) for _ in range(3)]
            engines[0].queue(QUEUE, self.options).claim("first", 1, None, None)
            threads = [self._thread(self._publish, engines[n % 3], n, stopping) for n in range(publishers)]
            threads += [self._thread(self._work, engines[n % 3], n, stopping) for n in range(workers)]
            others = [self._thread(self._watch, url, done)]
            if self.kills:
                others.append(self._thread(self._kill, url, stopping))
            time.sleep(seconds)
            stopping.set()
            for thread in threads:
                thread.join(PATIENCE)
                if thread.is_alive():
                    self.problems.append(f"{thread.name} has not ended")
            done.set()
            for thread in others:
                thread.join(PATIENCE)
            left = engines[0].queue(QUEUE, {}).stats()
            if left.pending or left.processing:
                self.problems.append(f"stranded: {left.pending} pending and {left.processing} processing jobs")
        return self.problems + self._judge()

    def _thread(self, work: Callable[..., None], *args: Any) -> threading.Thread:
        def guarded() -> None:
            try:
                work(*args)
            except Exception as error:
                self.problems.append(f"{work.__name__}: {error!r}")

        thread = threading.Thread(target=guarded, name=f"{work.__name__} {args[1:2]}", daemon=True)
        thread.start()
        return thread

    # -- What the threads do -------------------------------------------------------------------------------------------

    def _publish(self, engine: Engine, number: int, stopping: threading.Event) -> None:
        rng = random.Random(f"{self.seed} publish {number}")
        stamp = JobOptions(round(self.visibility * 1e6), None, 0, 0, None)
        queue = engine.queue(QUEUE, {})
        while not stopping.is_set():
            group = f"group {rng.randrange(self.groups)}"
            jobs = [NewJob("1", stamp, group=group, priority=rng.randrange(self.priorities))] * rng.choice([1, 1, 1, 3])
            began = time.monotonic()
            with contextlib.suppress(EngineBusy, EngineUnavailable, OutcomeUnknown, TransactionAborted):
                if rng.random() < 0.8:
                    ids = queue.enqueue_many(jobs)
                else:
                    transaction = engine.begin()
                    ids = transaction.queue(queue).enqueue_many(jobs)
                    time.sleep(rng.choice([0, 0, 0.02]) * rng.random())
                    if rng.random() < 0.3:
                        transaction.rollback()
                        continue
                    transaction.commit(lambda: None)
                self.stored.update(dict.fromkeys(ids, (group, began, time.monotonic())))
            if rng.random() < 0.05 and len(self.stored) > len(self.runs) + 200:
                time.sleep(0.05)
        self._publishing -= 1

    def _work(self, engine: Engine, number: int, stopping: threading.Event) -> None:
        rng = random.Random(f"{self.seed} work {number}")
        queue = engine.queue(QUEUE, {})
        idle_since = time.monotonic()
        while self._publishing or time.monotonic() - idle_since < 2 + self.visibility * (self.visibility < 10):
            asked = time.monotonic()
            try:
                claims = queue.claim(f"worker {number}", rng.randint(1, self.batch), None, None)
            except (EngineBusy, EngineUnavailable, OutcomeUnknown):
                # Jobs of an unknown claim come back at their deadline.
                continue
            if not claims:
                time.sleep(0.005)
                continue
            began = time.monotonic()
            if rng.random() < 0.02:
                time.sleep(rng.random() * 0.02)
            ended, outcome = time.monotonic(), "lapse"
            if rng.random() >= self.lapses:
                outcome = self._settle(engine, claims, rng)
            for claim in claims:
                lapsed = began + (claim.claim_expires_at - claim.claimed_at) / 1e6 - MARGIN
                assert claim.group is not None
                self.runs.append(Run(claim.id, claim.group, asked, began, min(ended, lapsed), outcome))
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
            except (EngineBusy, EngineUnavailable, OutcomeUnknown, psycopg.Error):
                return "unknown"
            except LeaseLost:
                transaction.rollback()
                return "lost"

    def _watch(self, url: str, done: threading.Event) -> None:
        with psycopg.connect(url, autocommit=True, application_name="watch") as connection:
            while not done.wait(0.01):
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

    # -- What the logs say ---------------------------------------------------------------------------------------------

    def _judge(self) -> list[str]:
        found = []
        ended = {run.job for run in self.runs if run.outcome in ("ack", "fail", "unknown")}
        if lost := self.stored.keys() - ended - ({run.job for run in self.runs} if self.kills else set()):
            found.append(f"lost: {len(lost)} of {len(self.stored)} jobs, for example {min(lost)}")
        by_job, by_group = defaultdict(list), defaultdict(list)
        for run in sorted(self.runs, key=lambda run: run.began):
            by_job[run.job].append(run)
            by_group[run.group].append(run)
        for runs in by_job.values():
            for earlier, later in pairwise(runs):
                if later.began < earlier.ended or earlier.outcome in ("ack", "fail"):
                    found.append(f"run twice: {earlier}, {later}")
        limit = 1 if self.options.keys() & {"ordered", "transport"} else self.options.get("max_running_per_group")
        for group, runs in by_group.items():
            if limit is not None and (most := most_at_once(runs)) > limit:
                found.append(f"{most} jobs of {group} ran at the same time")
            if self.options.keys() & {"ordered", "transport"} and (wrong := self._overtaken(runs)):
                found.append(f"out of order in {group}: {wrong}")
        return found[:5]

    def _overtaken(self, runs: list[Run]) -> tuple[int, int] | None:
        """Return two jobs of which the later one ran first, although the earlier one had been stored before."""
        first = {run.job: run for run in reversed(runs)}
        latest = runs[0]
        for run in sorted(first.values(), key=lambda run: run.began):
            if run.job < latest.job and run.job in self.stored and self.stored[run.job][2] < latest.asked:
                return latest.job, run.job
            latest = max(latest, run, key=lambda run: run.job)
        return None


def most_at_once(runs: list[Run]) -> int:
    events = sorted([(run.began, 1) for run in runs] + [(max(run.ended, run.began), -1) for run in runs])
    running = most = 0
    for _, change in events:
        running += change
        most = max(most, running)
    return most


@contextlib.contextmanager
def opened(url: str) -> Iterator[Engine]:
    engine = open_engine(url, {"create": True, "notify": False, "options": "-c synchronous_commit=off"}, None)
    try:
        yield engine
    finally:
        engine.close()


def open_and_enqueue(url: str) -> int:
    with rota.open(url, migrate=True) as store:
        return store.queue("mail").enqueue("job")

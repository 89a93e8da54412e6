"""A queue with a job in every state, for testing properties that must hold for all of them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import rota
from rota.model.dump import DumpKind
from rota.model.rows import Settlement
from rota.testing import ManualClock
from rota.utils.units import SECOND
from support.checkpoints import save_checkpoint

# Every delay, lease, pause and retention period lasts for one of these, in seconds.
SOON = 100
LATER = 10_000

KINDS: dict[str, dict[str, Any]] = {
    "plain": {},
    "grouped": {},
    "limited": {"max_running": 100, "max_running_per_group": 2, "rate_per_group": rota.Rate(1, per=1000, burst=2)},
    "ordered": {"ordered": True},
    "transport": {},
}

# The options of each job, by its state once SOON has passed. That label is also its payload, group and unique key.
CLAIMED: dict[str, dict[str, Any]] = {
    "running": {},
    "lease expired": {"visibility": SOON},
    "last lease expired": {"visibility": SOON, "max_attempts": 1},
    "expired while running": {"expires": SOON},
    "expired while retrying": {"expires": SOON},
    "retrying": {},
    "retry due": {},
    "awaiting a signal": {},
    "done": {"keep_done": LATER},
    "done and past retention": {"keep_done": SOON},
    "dead": {"keep_dead": LATER},
    "dead and past retention": {"keep_dead": SOON},
    "gone with a held key": {"unique_for": LATER},
    "gone with a free key": {"unique_for": SOON},
    "cancelled": {"unique_for": LATER},
    # Engines have a fast path for acking jobs that have no key or checkpoint.
    "bare and reclaimed": {"unique_key": None},
    "bare with an expired lease": {"unique_key": None, "visibility": SOON},
}
UNCLAIMED: dict[str, dict[str, Any]] = {
    "ready": {"priority": 1},
    "delayed": {"delay": LATER},
    "delay ended": {"delay": SOON},
    "expiring": {"expires": LATER},
    "expired": {"expires": SOON},
    "paused": {},
    "pause ended": {},
}
STATES = [*CLAIMED, *UNCLAIMED]
# Each of these is ready, and second in its group.
SUCCESSORS = {f"behind {state}": {"group": state} for state in ("running", "lease expired", "retry due", *UNCLAIMED)}


class SampleQueue:
    """Fills a queue without moving the clock. All sample queues use the same groups and unique keys.

    Attributes:
        ids: Each job's ID, by label.
        leases: The first lease on each of the `CLAIMED` jobs, by label.
        new_lease: The second lease on the reclaimed job, which has the same worker and claim time as the first.
    """

    def __init__(self, store: rota.Store, name: str, kind: str) -> None:
        if kind == "transport":
            store.transport(name)
        self.store, self.kind = store, kind
        self.queue = queue = store.queue(name, visibility=LATER, **KINDS[kind])
        self.engine = queue.context.engine
        self.ids: dict[str, int] = {}

        self._enqueue(CLAIMED)
        self.leases = leases = {job.payload: job for job in queue.claim_batch("worker", 100)}
        for label in ("running", "dead", "dead and past retention", "cancelled"):
            assert save_checkpoint(self.engine, leases[label].claim, "step:a", "1")
        settlements = [
            Settlement(leases["expired while retrying"].claim, "retry", LATER * SECOND),
            Settlement(leases["retrying"].claim, "retry", LATER * SECOND),
            Settlement(leases["retry due"].claim, "retry", SOON * SECOND),
            Settlement(leases["awaiting a signal"].claim, "release", LATER * SECOND, wake_on="signal:go"),
            Settlement(leases["bare and reclaimed"].claim, "release"),
            *(Settlement(leases[label].claim, "ack") for label in CLAIMED if label.startswith(("done", "gone"))),
            *(Settlement(leases[label].claim, "fail") for label in CLAIMED if label.startswith("dead")),
        ]
        assert all(self.engine.settle(settlements))
        assert queue.cancel(self.ids["cancelled"])
        (self.new_lease,) = queue.claim_batch("worker", 100)

        self._enqueue(UNCLAIMED | SUCCESSORS)
        self.batch = queue.start_batch([self.spec("batch member")], rota.JobSpec("callback"))
        self.ids["batch member"] = queue.find_key("batch member")
        queue.pause("paused", until=store.now() + LATER)
        queue.pause("pause ended", until=store.now() + SOON)
        self.catch_up()

    def spec(self, label: str, **options: Any) -> rota.JobSpec:
        options = {"group": label, "unique_key": label} | options
        return rota.JobSpec(label, **(options | {"group": None} if self.kind == "plain" else options))

    def catch_up(self) -> None:
        """Have a claim run the timers that are due and choose the heads of groups, without leasing anything."""
        assert self.queue.claim_one(min_priority=99) is None

    def claim_all(self) -> list[str]:
        return [job.payload for job in self.queue.claim_batch("worker", 100)]

    def contents(self) -> dict[str, Any]:
        """Return everything that is stored for the queue, without running any timers."""
        return {
            "jobs": {job.payload: job for job in self.queue.jobs()},
            "options": self.queue.options(),
            "batch": self.batch.stats(),
            "orphans": sorted(self.engine.delete_orphans([])),
            **{kind: self._dump(kind) for kind in ("checkpoint", "key", "pause", "rate")},
        }

    def behaviour(self) -> list[Any]:
        """Make every kind of call, and return the results without any IDs, so that two queues can be compared.

        This reveals damage that `contents` cannot, such as a lost timer or a group's forgotten turn.
        """
        queue, ids, leases = self.queue, self.ids, self.leases
        first_claims = queue.claim_batch("worker", 3)
        return [
            [job.payload for job in first_claims],
            [job.payload for job in queue.peek(100)],
            [group.name for group in queue.groups()],
            self._summary(),
            [job.payload for job in queue.heartbeat_batch(list(leases.values()))],
            queue.sweep_expired(),
            self._summary(),
            len(self.engine.checkpoints(list(ids.values()))),
            [job.retry(delay=SOON, pause="group") for job in first_claims],
            queue.signal(ids["awaiting a signal"], "go", 1),
            queue.run_now(ids["delayed"]),
            queue.cancel(ids["expiring"]),
            queue.redrive([ids["dead"]]).count,
            queue.resume("paused"),
            queue.pause("retrying"),
            [job_id in ids.values() for job_id in queue.enqueue_many(map(self.spec, STATES))],
            leases["running"].fail(),
            self.new_lease.ack(),
            self.claim_all(),
            queue.purge("dead"),
            *(
                self.store.configure(queue.name, rate_per_group=rate)
                for rate in ("1/s", None)
                if self.kind == "limited"
            ),
            self._summary(),
        ]

    def _summary(self) -> list[Any]:
        return [(job.payload, job.state, job.attempts, job.run_at, job.claim_expires_at) for job in self.queue.jobs()]

    def _enqueue(self, jobs: dict[str, dict[str, Any]]) -> None:
        ids = self.queue.enqueue_many(self.spec(label, **options) for label, options in jobs.items())
        self.ids.update(zip(jobs, ids, strict=True))

    def _dump(self, kind: DumpKind) -> set[Any]:
        records, cursor = set(), None
        while True:
            page, cursor = self.store.session.engine.transfer.dump(kind, cursor, 1000)
            records |= {record for record in page if record.queue == self.queue.name}
            if cursor is None:
                return records


@contextmanager
def control_queue(clock: ManualClock, kind: str) -> Iterator[SampleQueue]:
    """Yield a sample queue in a memory store of its own, which shows how one behaves if nothing disturbs it."""
    with rota.open("memory://?codec=json", clock=clock) as store:
        yield SampleQueue(store, "control", kind)

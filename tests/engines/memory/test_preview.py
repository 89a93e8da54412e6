"""A transaction's lookups and updates see its own writes, and nobody else does (X1)."""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

import rota
from rota.model.checkpoints import STARTED
from rota.model.rows import JobRow, JobUpdate, RowFilter, Settlement
from rota.testing import ManualClock

NAMES, KEYS = ("here", "there"), ("a", "b", "c")


class Queues:
    """Two ordered queues with jobs in every state, as a transaction or a direct caller sees them."""

    def __init__(self, store: rota.Store, claims: list[Any], transaction: Any = None) -> None:
        self.store, self.claims = store, claims
        self.handles = [store.queue(name, ordered=True, keep_done=100) for name in NAMES]
        self.engines: list[Any] = [handle.context.engine for handle in self.handles]
        if transaction:
            self.engines = [transaction.queue(engine) for engine in self.engines]

    @classmethod
    def fill(cls, store: rota.Store) -> Queues:
        queues = cls(store, [])
        here, there = queues.handles
        there.enqueue("old")
        for key in "a", "b", None, None:
            here.enqueue("old", unique_key=key, unique_for=100 if key else None, max_attempts=2)
        dead, *running = here.claim_batch("worker", 3)
        dead.fail()
        here.enqueue("old", group="g", delay=5)
        queues.claims += [job.claim for job in running]
        return queues

    def rows(self, side: int) -> list[JobRow]:
        return self.engines[side].list_jobs(RowFilter(), 1000, None)[0]

    def snapshot(self) -> list[Any]:
        """Return all that lookups show, without the IDs, since a rollback uses some up."""
        found = []
        for side, engine in enumerate(self.engines):
            holders = {engine.find_key(key): key for key in KEYS}
            for row in self.rows(side):
                assert engine.get(row.id) == row
                assert self.engines[1 - side].get(row.id) is None
                found.append((side, row._replace(id=0), holders.get(row.id)))
            found.append([engine.find_key(key) is None for key in KEYS])
        return found

    def write(self, seed: float) -> object:
        """Make a random write, and return its outcome."""
        choose = random.Random(seed).choice
        side = choose([0, 0, 1])
        engine, rows = self.engines[side], self.rows(side)
        calls: list[Callable[[], object]] = [partial(self._enqueue, side, choose)] * 2
        calls += [lambda: self.engines[0].settle([Settlement(choose(self.claims), choose(["ack", "fail", "release"]))])]
        if rows:
            row = choose(rows)
            update = JobUpdate(row, f'"{seed}"', choose([0, 1]), row.run_at + choose([0, 10**6]), row.max_attempts)
            calls += [
                lambda: engine.run_now(row.id),
                lambda: len(engine.update([update])),
                lambda: len(engine.update([update], NAMES[1 - side])),
                lambda: len(engine.update([update], NAMES[1 - side])),
                lambda: engine.signal(row.id, STARTED, "1"),
                lambda: engine.request_cancel(row.id),
            ]
        with suppress(rota.DuplicateJob):
            return choose(calls)()
        return "refused"

    def _enqueue(self, side: int, choose: Callable[[Any], Any]) -> bool:
        spec = rota.JobSpec(choose("xyz"), group=choose([None, "h"]), delay=choose([0, 5]))
        (job,) = self.handles[side].context.new_jobs([spec])
        if key := choose([None, *KEYS]):
            job = job._replace(unique_key=key, unique_for=0, on_conflict=choose(["return", "replace"]))
        return self.engines[side].enqueue([job])[0].is_duplicate


@pytest.mark.parametrize("seed", [*range(10), *(pytest.param(n, marks=pytest.mark.long) for n in range(10, 120))])
def test_transaction_reads_what_direct_writes_would_leave(store: rota.Store, clock: ManualClock, seed: int) -> None:
    rng = random.Random(seed)
    with rota.open("memory://", clock=clock) as other_store:
        direct, outside = Queues.fill(other_store), Queues.fill(store)
        committed = outside.snapshot()
        transaction = store.session.engine.begin()
        inside = Queues(store, outside.claims, transaction)

        for _ in range(20):
            transaction.savepoint("write")
            if rng.random() < 0.2:
                inside.write(rng.random())
                inside.write(rng.random())
                transaction.rollback_to("write")
            else:
                assert inside.write(choice := rng.random()) == direct.write(choice)
            assert inside.snapshot() == direct.snapshot()
        assert outside.snapshot() == committed

        transaction.commit(lambda: None)
        assert outside.snapshot() == direct.snapshot()


def test_rollback_undoes_updates_and_frees_their_jobs(store: rota.Store, queue: rota.Queue) -> None:
    job_id = queue.enqueue("x", delay=60)
    transaction = store.session.engine.begin()
    assert transaction.queue(queue.context.engine).run_now(job_id)
    assert queue.claim_one() is None
    transaction.rollback()

    assert queue.claim_one() is None
    assert queue.run_now(job_id)
    assert queue.claim_one().id == job_id


def test_lookups_do_not_wait_for_another_transaction(store: rota.Store, queue: rota.Queue) -> None:
    job_id = queue.enqueue("x", unique_key="k")
    other = store.session.engine.begin()
    with store.transaction() as tx:
        queue.request_cancel(job_id, tx=tx)

        assert queue.get_job(job_id, tx=tx) is None
        assert other.queue(queue.context.engine).get(job_id).id == job_id
        assert other.queue(queue.context.engine).find_key("k") == job_id


def test_savepoints_nest_beyond_the_recursion_limit(store: rota.Store, queue: rota.Queue) -> None:
    transaction = store.session.engine.begin()
    for _ in range(2000):
        transaction.savepoint("write")
    inside = transaction.queue(queue.context.engine)

    ((job_id, _),) = inside.enqueue(queue.context.new_jobs([rota.JobSpec("x", unique_key="k")]))

    assert inside.signal(job_id, "go", "1")
    assert inside.find_key("k") == job_id

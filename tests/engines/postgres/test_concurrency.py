"""Specific interleavings of claims with other connections' open transactions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

import rota
from rota.testing import ManualClock
from support.wait import WAIT_TIMEOUT

# A claim that takes the group lock, and finds no job because of its minimum priority.
HOLD_GROUP_LOCK = "SELECT rota.claim(NULL, 'mail', 'worker', 1, 0, NULL, 99, 'any', true, NULL)"


@pytest.fixture
def store(postgres_url: str) -> Iterator[Any]:
    with rota.open(postgres_url, pool_size=1) as store:
        yield store


@pytest.fixture
def thread() -> Iterator[ThreadPoolExecutor]:
    """A second thread, because a transaction's own thread may only use the store with `tx=`."""
    with ThreadPoolExecutor(1) as executor:
        yield executor


@pytest.fixture
def other(postgres_url: str) -> Iterator[Any]:
    """A second store on the same database."""
    with rota.open(postgres_url, pool_size=1, busy_timeout=1) as store:
        yield store


def payloads(jobs: list[Any]) -> list[Any]:
    return [job.payload for job in jobs]


def refresh_groups(queue: Any) -> None:
    assert queue.claim_one("worker", min_priority=99) is None


def churn(queue: Any) -> None:
    """Run enough jobs for the queue's scan ranges to be compacted several times."""
    queue.enqueue_many(range(1_000))
    while jobs := queue.claim_batch("worker", 250):
        queue.ack_batch(jobs, "worker")


def test_released_job_is_found_behind_the_scan_position(store: Any, other: Any) -> None:
    """Contract: L1, L10."""
    queue = store.queue("mail")
    queue.enqueue("first")
    first = other.queue("mail").claim_one("other")
    churn(queue)
    queue.enqueue("last")

    first.release()

    assert payloads(queue.claim_batch("worker", 2)) == ["first", "last"]


def test_late_commit_is_found_behind_the_scan_position(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
    """Contract: L10."""
    queue = store.queue("mail")
    churn(queue)
    with other.transaction() as tx:
        other.queue("mail").enqueue("early", tx=tx)
        thread.submit(churn, queue).result()
        thread.submit(queue.enqueue, "late").result()

    assert payloads(queue.claim_batch("worker", 2)) == ["early", "late"]


def test_open_enqueue_blocks_nobody(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
    """Contract: L11."""
    mine, others = store.queue("mail", max_running_per_group=1), other.queue("mail")
    mine.enqueue("a", group="ada")

    def work() -> list[Any]:
        others.enqueue("c", group="ada")
        done = [others.claim_one("worker"), others.claim_one("worker")]
        assert done[0].ack()
        done.append(others.claim_one("worker"))
        assert done[2].retry(delay=0)
        return [job and job.payload for job in done]

    with store.transaction() as tx:
        mine.enqueue("b", group="ada", tx=tx)
        assert thread.submit(work).result() == ["a", None, "c"]

    assert others.claim_one("worker").payload == "b"


def test_options_first_used_in_a_transaction_do_not_stay_locked(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
    """Contract: L9, L11."""
    with store.transaction() as tx:
        store.queue("mail", ordered=True).enqueue(1, group="ada", tx=tx)
        thread.submit(other.queue("mail", ordered=True).enqueue, 2, group="ada").result(WAIT_TIMEOUT)
    assert [job.payload for job in other.queue("mail").jobs()] == [1, 2]


def test_enqueue_from_an_old_snapshot_follows_the_current_options(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
    """Contract: L5, L9."""
    queue = other.queue("mail", ordered=True)
    with store.transaction() as tx:
        tx.connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        tx.connection.execute("SELECT 1")
        thread.submit(queue.pause, "eve").result()
        for number in range(2):
            store.queue("mail").enqueue(number, group="ada", priority=number, delay=number - 1, tx=tx)

    first = queue.claim_one("worker")
    assert (first.payload, queue.claim_one("worker")) == (0, None)
    first.ack()
    assert queue.claim_one("worker").payload == 1


def test_late_commit_survives_the_queue_becoming_ordered(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
    """Contract: L9, L11."""
    queue = other.queue("mail")

    def claim_two() -> list[Any]:
        ordered = other.queue("mail", ordered=True)
        ordered.enqueue_many([rota.JobSpec("later", group="ada"), rota.JobSpec("only", group="eve")])
        return list(ordered.claim_batch("worker", 2))

    with store.transaction() as tx:
        store.queue("mail").enqueue("earlier", group="ada", tx=tx)
        claimed = thread.submit(claim_two).result()
    assert queue.claim_one("worker") is None
    assert queue.ack_batch(claimed, "worker") == 2

    assert queue.claim_one("worker").payload == "earlier"


def test_late_commit_survives_the_queue_becoming_a_transport(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
    """Contract: L9, L11."""
    queue = store.queue("mail")
    with store.transaction() as tx:
        queue.enqueue_many(["alone", rota.JobSpec("grouped", group="ada"), rota.JobSpec("urgent", priority=3)], tx=tx)
        assert thread.submit(other.transport("mail").claim).result() is None

    assert sorted(payloads(queue.claim_batch("worker", 4))) == ["alone", "grouped", "urgent"]


def test_becoming_a_transport_does_not_wait_for_open_transactions(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
    """Contract: L9, L11."""
    churn(other.queue("mail"))

    def publish_and_claim() -> Any:
        transport = other.transport("mail")
        transport.publish("ada", "hello")
        return transport.claim()

    with store.transaction() as tx:
        store.queue("letters").enqueue("long", tx=tx)
        assert thread.submit(publish_and_claim).result().event == "hello"


def test_open_settlement_only_blocks_its_own_group(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
    """Contract: L5, L11."""
    queue = store.queue("mail", ordered=True)

    def work() -> list[Any]:
        others = other.queue("mail")
        others.enqueue("next", group="ada")
        others.enqueue("free")
        return payloads(others.claim_batch("worker", 2))

    queue.enqueue("first", group="ada")
    first = queue.claim_one("worker")
    with store.transaction() as tx:
        first.ack(tx=tx)
        assert thread.submit(work).result() == ["free"]


def test_locked_next_job_only_blocks_its_own_group(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
    """Contract: L5, L11."""
    queue, others = store.queue("mail", ordered=True), other.queue("mail")

    def promote_later_job() -> None:
        others.enqueue("later", group="ada")
        others.enqueue("free", group="eve")
        refresh_groups(others)

    with store.transaction() as tx:
        queue.enqueue("earlier", group="ada", unique_key="page", tx=tx)
        thread.submit(promote_later_job).result()
    with store.transaction() as tx:
        queue.enqueue("earlier", group="ada", unique_key="page", tx=tx)
        assert thread.submit(others.claim_one, "worker").result().payload == "free"


@pytest.fixture
def settle_first(other: Any, thread: ThreadPoolExecutor) -> Callable[[], None]:
    """Acks the first of a group's three jobs and tries to promote the second."""
    queue = other.queue("mail", ordered=True)
    queue.enqueue_many([rota.JobSpec("first", group="ada"), rota.JobSpec("only", group="eve")])
    queue.enqueue("second", group="ada", unique_key="second")
    queue.enqueue("third", group="ada")
    claimed = queue.claim_batch("worker", 2)

    def settle() -> None:
        assert thread.submit(queue.ack_batch, claimed, "worker").result() == 2
        thread.submit(refresh_groups, queue).result()

    return settle


def test_job_delayed_during_its_promotion_does_not_start_early(store: Any, settle_first: Callable[[], None]) -> None:
    """Contract: L5, Q15."""
    queue = store.queue("mail")
    queue.cancel(queue.jobs()[3].id)  # Only a group's last job can be replaced.
    with store.transaction() as tx:
        queue.enqueue("later", group="ada", unique_key="second", delay=60, on_conflict="replace", tx=tx)
        settle_first()

    assert queue.claim_one("worker") is None


def test_job_cancelled_during_its_promotion_does_not_block_the_group(
    other: Any, settle_first: Callable[[], None], postgres_url: str
) -> None:
    """Contract: L4, Q10."""
    queue = other.queue("mail")
    with psycopg.connect(postgres_url) as connection:
        connection.execute("SELECT rota.cancel(NULL, 'mail', ARRAY[%s]::bigint[])", (queue.jobs()[2].id,))
        settle_first()

    assert queue.claim_one("worker").payload == "third"


def test_group_lock_is_specific_to_the_schema(store: Any, postgres_url: str) -> None:
    """Contract: L11."""
    store.queue("mail").enqueue("here", group="ada")
    with (
        rota.open(postgres_url, schema="elsewhere", create=True) as elsewhere,
        psycopg.connect(postgres_url) as connection,
    ):
        elsewhere.queue("mail").enqueue("there", group="ada")
        connection.execute(HOLD_GROUP_LOCK)

        assert elsewhere.queue("mail").claim_one("worker").payload == "there"


def test_claims_continue_while_a_transaction_pauses_an_exhausted_jobs_group(
    postgres_url: str, thread: ThreadPoolExecutor
) -> None:
    """Contract: L6, Q4."""
    clock = ManualClock()
    with rota.open(postgres_url, clock=clock) as store, rota.open(postgres_url, clock=clock) as other:
        queue = store.queue("mail", on_dead="pause", max_attempts=1)
        queue.enqueue_many([rota.JobSpec("failed", group="ada"), rota.JobSpec("crashed", group="ada")])
        failed = queue.claim_one("worker", visibility=60)
        crashed = queue.claim_one("worker", visibility=1)
        queue.enqueue("free")
        clock.advance(2)
        with store.transaction() as tx:
            failed.fail("no such address", tx=tx)
            assert thread.submit(other.queue("mail").claim_one, "worker").result(WAIT_TIMEOUT).payload == "free"

        assert queue.claim_one("worker") is None
        assert {job.id for job in queue.dead_letters()} == {failed.id, crashed.id}


def test_heartbeat_neither_waits_for_nor_loses_a_locked_job(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
    """Contract: Q7."""
    queue = store.queue("mail")
    queue.enqueue_many(["locked", "free", "cancelled"])
    locked, free, cancelled = queue.claim_batch("worker", 3, visibility=60)
    queue.cancel(cancelled.id)
    with store.transaction() as tx:
        locked.ack(tx=tx)
        lost = thread.submit(other.queue("mail").heartbeat_batch, [locked, free, cancelled]).result()

    assert [job.id for job in lost] == [cancelled.id]


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize("batch", [1, 2])
def test_blocked_jobs_stay_ready_when_the_clock_goes_back(postgres_url: str, ordered: bool, batch: int) -> None:
    """Contract: C9."""
    clock = ManualClock(1000)
    with rota.open(postgres_url, clock=clock) as store:
        queue = store.queue("mail", ordered=ordered, max_running_per_group=1)
        queue.enqueue_many(rota.JobSpec(number, group=f"group {number % 2}") for number in range(6))
        clock.set(10)

        done = []
        while jobs := queue.claim_batch("worker", batch):
            done += payloads(jobs)
            assert queue.ack_batch(jobs, "worker") == len(jobs)
        assert sorted(done) == [*range(6)]


def test_free_key_stays_free_when_the_clock_goes_back(postgres_url: str) -> None:
    """Contract: C9, Q15."""
    clock = ManualClock(1000)
    with rota.open(postgres_url, clock=clock) as store:
        queue = store.queue("mail")
        first = queue.enqueue("page", unique_key="page-42")
        queue.claim_one("worker").ack()
        clock.set(10)

        assert queue.enqueue("page", unique_key="page-42") != first


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
def test_job_enqueued_during_the_groups_last_ack_is_not_stranded(store: Any, postgres_url: str, isolation: Any) -> None:
    """Contract: L4, L10, L11."""
    queue = store.queue("mail", ordered=True)
    queue.enqueue("first", group="ada")
    first = queue.claim_one("worker")
    with psycopg.connect(postgres_url) as connection:
        connection.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
        first.ack(tx=connection)
        queue.enqueue("second", group="ada")
        assert queue.claim_one("worker") is None

    assert queue.claim_one("worker").payload == "second"


@pytest.mark.parametrize("change", ["late commit", "pause"])
def test_stale_head_is_not_claimed_while_another_claim_holds_the_group_lock(
    store: Any, postgres_url: str, change: str
) -> None:
    """Contract: L5, L7, L10."""
    queue = store.queue("mail", ordered=True)
    with psycopg.connect(postgres_url) as producer, psycopg.connect(postgres_url) as claimer:
        queue.enqueue("earlier", group="ada", tx=producer)
        queue.enqueue_many([rota.JobSpec("later", group="ada"), rota.JobSpec("unrelated", group="eve")])
        refresh_groups(queue)
        claimer.execute(HOLD_GROUP_LOCK)
        if change == "pause":
            queue.pause("ada")
        else:
            producer.commit()

        assert payloads(queue.claim_batch("worker", 2)) == ["unrelated"]

    queue.resume("ada")
    assert payloads(queue.claim_batch("worker", 2)) == ["earlier"]


@pytest.mark.parametrize("options", [{}, {"group": "ada"}, {"delay": 5}, {"priority": 3}], ids=str)
def test_poll_and_claim_find_a_late_commit_from_a_savepoint(postgres_url: str, options: dict[str, Any]) -> None:
    """Contract: L11, X7."""
    clock = ManualClock()
    with rota.open(postgres_url, clock=clock) as store:
        queue = store.queue("mail")
        with psycopg.connect(postgres_url) as connection, connection.transaction(), connection.transaction():
            queue.enqueue("late", tx=connection, **options)
            clock.advance(60)
            churn(queue)
            assert store.session.engine.poll(["mail"]) == {}

        due = store.session.engine.poll(["mail"])["mail"]
        assert due.due_at <= due.now
        assert payloads(queue.claim_batch("worker", 2)) == ["late"]


@pytest.mark.long
def test_order_holds_after_more_enqueues_than_a_reader_merges(store: Any, postgres_url: str) -> None:
    """Transactions do no bookkeeping, so it all awaits the first claim. Contract: C8, L1."""
    queue = store.queue("mail")
    with psycopg.connect(postgres_url) as connection:
        for number in range(1_100):
            queue.enqueue(number, group=f"group {number % 2}", tx=connection)
        queue.enqueue("urgent", group="last", priority=1, tx=connection)

    assert queue.stats().ready == 1_101
    assert "mail" in store.session.engine.poll(["mail"])
    assert payloads(queue.claim_batch("worker", 3)) == ["urgent", 0, 1]


def test_temporary_tables_do_not_shadow_the_stores(store: Any, postgres_url: str) -> None:
    with psycopg.connect(postgres_url) as connection:
        connection.execute("CREATE TEMPORARY TABLE jobs (id int); CREATE TEMPORARY TABLE scan_ranges (id int)")
        store.queue("mail").enqueue("job", tx=connection)

    assert store.queue("mail").claim_one().payload == "job"


def test_next_due_includes_the_expiry_of_a_job_that_awaits_requeueing(postgres_url: str) -> None:
    """Contract: Q14."""
    clock = ManualClock(1000)
    with rota.open(postgres_url, clock=clock) as store:
        queue = store.queue("mail")
        queue.enqueue_many([rota.JobSpec("first", group="ada", expires=10), rota.JobSpec("second", group="ada")])
        queue.claim_one("worker", visibility=5)
        clock.advance(9)

        assert queue.stats().next_due_at == 1010


def test_time_passing_between_two_statements_does_not_look_like_throttling(postgres_url: str) -> None:
    class HurriedClock(ManualClock):
        def now_microseconds(self) -> int:
            self._now += 1_000_000
            return self._now

    with rota.open(postgres_url, clock=HurriedClock()) as store:
        queue = store.queue("mail", rate="600/m")
        job_id = queue.enqueue(1)

        assert queue.stats().reason is None
        assert queue.explain(job_id).claimable

"""The line of jobs on PostgreSQL: what only several connections show."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import psycopg
import pytest

import rota
from rota.core.models import NewJob
from rota.engines import open_engine
from rota.testing import ManualClock
from support.wait import PATIENCE, until

from .settling import STAMP, settle


@pytest.fixture
def store(postgres_url: str) -> Iterator[Any]:
    with rota.open(postgres_url, pool_size=1) as store:
        yield store


@pytest.fixture
def thread() -> Iterator[ThreadPoolExecutor]:
    """Runs what others do, because the thread of a transaction may use the store only with ``tx=``."""
    with ThreadPoolExecutor(1) as executor:
        yield executor


@pytest.fixture
def other(postgres_url: str) -> Iterator[Any]:
    """The store as another process has it."""
    with rota.open(postgres_url, pool_size=1, busy_timeout=1) as store:
        yield store


def payloads(jobs: list[Any]) -> list[Any]:
    return [job.payload for job in jobs]


def work_off(queue: Any, count: int) -> None:
    """Enqueue, claim and ack so many jobs."""
    queue.enqueue_many(range(count))
    while jobs := queue.claim_batch("worker", 500):
        queue.ack_batch(jobs, "worker")


def work_until_claims_begin_later(queue: Any, url: str) -> None:
    """Work off jobs until the rows that are gone by now are skipped."""
    with psycopg.connect(url, autocommit=True) as connection:

        def front() -> int:
            row = connection.execute("SELECT coalesce(places[1], 0) FROM rota.fronts").fetchone()
            return row[0] if row else 0

        begin = front()
        while front() <= begin:
            work_off(queue, 10)


# -- Several connections -----------------------------------------------------------------------------------------------


def test_job_that_another_process_released_is_next(store: Any, other: Any, postgres_url: str) -> None:
    """Claims skip rows that are gone, and this job stands before them. Contract: L1, L10."""
    queue = store.queue("mail")
    queue.enqueue("first")
    first = other.queue("mail").claim_one("other")
    work_until_claims_begin_later(queue, postgres_url)
    work_until_claims_begin_later(queue, postgres_url)
    queue.enqueue("last")

    first.release()

    assert payloads(queue.claim_batch("worker", 2)) == ["first", "last"]


def test_job_of_a_long_transaction_is_next_after_the_commit(
    store: Any, other: Any, thread: ThreadPoolExecutor, postgres_url: str
) -> None:
    """Contract: L10."""
    queue = store.queue("mail")
    work_until_claims_begin_later(queue, postgres_url)
    with other.transaction() as tx:
        other.queue("mail").enqueue("early", tx=tx)
        thread.submit(work_off, queue, 5_000).result()
        thread.submit(queue.enqueue, "late").result()

    assert payloads(queue.claim_batch("worker", 2)) == ["early", "late"]


def test_enqueue_in_an_open_transaction_blocks_nobody(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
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


def test_option_that_a_transaction_stores_first_holds_up_no_other_enqueue(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
    """Contract: L9, L11."""
    with store.transaction() as tx:
        store.queue("mail", ordered=True).enqueue(1, group="ada", tx=tx)
        thread.submit(other.queue("mail", ordered=True).enqueue, 2, group="ada").result(PATIENCE)


def test_job_of_an_old_snapshot_gets_the_present_options(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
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


def test_job_that_was_enqueued_before_its_queue_became_ordered_and_committed_later_is_not_lost(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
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


def test_jobs_that_were_enqueued_before_their_queue_became_a_transport_and_committed_later_are_not_lost(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
    """Contract: L9, L11."""
    queue = store.queue("mail")
    with store.transaction() as tx:
        queue.enqueue_many(["alone", rota.JobSpec("grouped", group="ada"), rota.JobSpec("urgent", priority=3)], tx=tx)
        assert thread.submit(other.transport("mail").claim).result() is None

    assert sorted(payloads(queue.claim_batch("worker", 4))) == ["alone", "grouped", "urgent"]


def test_queue_that_becomes_a_transport_does_not_wait_for_open_transactions(
    store: Any, other: Any, thread: ThreadPoolExecutor, postgres_url: str
) -> None:
    """Contract: L9, L11."""
    work_until_claims_begin_later(other.queue("mail"), postgres_url)

    def publish_and_claim() -> Any:
        transport = other.transport("mail")
        transport.publish("ada", "hello")
        return transport.claim()

    with store.transaction() as tx:
        store.queue("letters").enqueue("long", tx=tx)
        assert thread.submit(publish_and_claim).result().event == "hello"


def test_open_transactions_in_some_groups_hold_up_nothing_else_in_an_ordered_queue(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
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


def test_group_whose_next_job_is_locked_holds_up_no_other_group(
    store: Any, other: Any, thread: ThreadPoolExecutor
) -> None:
    """Contract: L5, L11."""
    queue, others = store.queue("mail", ordered=True), other.queue("mail")

    def place_later_job() -> None:
        others.enqueue("later", group="ada")
        others.enqueue("free", group="eve")
        assert others.claim_one("worker", min_priority=1) is None

    with store.transaction() as tx:
        queue.enqueue("earlier", group="ada", unique_key="page", tx=tx)
        thread.submit(place_later_job).result()
    with store.transaction() as tx:
        queue.enqueue("earlier", group="ada", unique_key="page", tx=tx)
        assert thread.submit(others.claim_one, "worker").result().payload == "free"


@pytest.fixture
def settle_first(other: Any, thread: ThreadPoolExecutor) -> Callable[[], None]:
    """Acks the first of three jobs of a group, in a batch, which gives the place of the group to the second one."""
    queue = other.queue("mail", ordered=True)
    queue.enqueue_many([rota.JobSpec("first", group="ada"), rota.JobSpec("only", group="eve")])
    queue.enqueue("second", group="ada", unique_key="second")
    queue.enqueue("third", group="ada")
    claimed = queue.claim_batch("worker", 2)

    def settle() -> None:
        assert thread.submit(queue.ack_batch, claimed, "worker").result() == 2

    return settle


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
def test_job_that_is_delayed_while_it_becomes_the_next_one_does_not_start_early(
    store: Any, other: Any, settle_first: Callable[[], None], postgres_url: str, isolation: str
) -> None:
    """Contract: L5, Q15."""
    with store.transaction() as tx:
        tx.connection.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
        tx.connection.execute("SELECT 1")
        if isolation == "REPEATABLE READ":
            settle_first()
        store.queue("mail").enqueue("later", group="ada", unique_key="second", delay=60, on_conflict="replace", tx=tx)
        if isolation == "READ COMMITTED":
            settle_first()
    with psycopg.connect(postgres_url) as connection:
        # Like a claim that has looked for notices just before the commit.
        connection.execute("DELETE FROM rota.notices")

    assert other.queue("mail").claim_one("worker") is None


def test_job_that_is_cancelled_while_it_becomes_the_next_one_holds_up_nobody(
    other: Any, settle_first: Callable[[], None], postgres_url: str
) -> None:
    """Contract: L4, Q10."""
    queue = other.queue("mail")
    with psycopg.connect(postgres_url) as connection:
        connection.execute("SELECT rota.cancel(NULL, 'mail', ARRAY[%s]::bigint[])", (queue.jobs()[2].id,))
        settle_first()

    assert queue.claim_one("worker").payload == "third"


def test_claims_in_another_schema_do_not_hold_up_groups(store: Any, postgres_url: str) -> None:
    """Contract: L11."""
    store.queue("mail").enqueue("here", group="ada")
    with (
        rota.open(postgres_url, schema="elsewhere", create=True) as elsewhere,
        psycopg.connect(postgres_url) as connection,
    ):
        elsewhere.queue("mail").enqueue("there", group="ada")
        connection.execute("SELECT rota.claim(NULL, 'mail', 'worker', 1, NULL, NULL)")

        assert elsewhere.queue("mail").claim_one("worker").payload == "there"


def test_claims_go_on_while_an_open_transaction_pauses_the_group_of_a_dead_job(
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
            assert thread.submit(other.queue("mail").claim_one, "worker").result(PATIENCE).payload == "free"

        assert queue.claim_one("worker") is None
        assert {job.id for job in queue.dead_letters()} == {failed.id, crashed.id}


def test_heartbeats_do_not_wait_for_a_locked_job(store: Any, other: Any, thread: ThreadPoolExecutor) -> None:
    """It is neither renewed nor lost. Contract: Q7."""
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
def test_jobs_behind_others_of_their_group_do_not_wait_if_the_clock_goes_back(
    postgres_url: str, ordered: bool, batch: int
) -> None:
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


def test_key_that_is_free_stays_free_if_the_clock_goes_back(postgres_url: str) -> None:
    """Contract: C9, Q15."""
    clock = ManualClock(1000)
    with rota.open(postgres_url, clock=clock) as store:
        queue = store.queue("mail")
        first = queue.enqueue("page", unique_key="page-42")
        queue.claim_one("worker").ack()
        clock.set(10)

        assert queue.enqueue("page", unique_key="page-42") != first


# The settlement of a group's job stops here: it has chosen the next one, but has not given it the place yet.
PAUSE = """
CREATE FUNCTION rota.pause() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('lock_timeout', '0', true), pg_advisory_xact_lock(1);
    RETURN NULL;
END $$;
CREATE TRIGGER pause BEFORE UPDATE ON rota.heads EXECUTE FUNCTION rota.pause();
SELECT pg_advisory_lock(1)
"""
IS_PAUSED = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"


def test_job_that_is_committed_while_a_later_one_becomes_the_next_is_not_lost(
    postgres_url: str, thread: ThreadPoolExecutor
) -> None:
    """Contract: L11."""
    with (
        closing(open_engine(postgres_url, {"notify": False}, None)) as engine,
        psycopg.connect(postgres_url, autocommit=True) as connection,
    ):
        queue = engine.queue("mail", {"ordered": True})
        queue.enqueue_many([NewJob("1", STAMP, group=group) for group in ("ada", "eve", "ada", "eve")])
        settle(queue, queue.claim("worker", 2, None, None), "ack")
        running = queue.claim("worker", 2, None, None)
        begun_first, begun_last = engine.begin(), engine.begin()
        begun_first.queue(queue).enqueue(NewJob("1", STAMP))
        earlier = begun_last.queue(queue).enqueue(NewJob("1", STAMP, group="ada"))
        later = begun_first.queue(queue).enqueue(NewJob("1", STAMP, group="ada"))
        begun_first.commit(lambda: None)
        connection.execute(PAUSE)
        settled = thread.submit(settle, queue, running, "ack")
        until(lambda: connection.execute(IS_PAUSED).fetchone())
        begun_last.commit(lambda: None)
        assert [claim.group for claim in queue.claim("worker", 2, None, None)] == [None]
        connection.execute("SELECT pg_advisory_unlock(1)")
        settled.result()

        for expected in (earlier, later):
            claims = queue.claim("worker", 2, None, None)
            assert [claim.id for claim in claims] == [expected]
            settle(queue, claims, "ack")


def test_queues_whose_names_have_the_same_hash_share_nothing(store: Any, postgres_url: str) -> None:
    """Contract: P4, Q14."""
    with psycopg.connect(postgres_url) as connection:
        row = connection.execute(
            "SELECT min(name), max(name) FROM (SELECT 'queue ' || n AS name FROM generate_series(1, 300000) n) names "
            "GROUP BY hashtext(name) HAVING count(*) > 1 LIMIT 1"
        ).fetchone()
    assert row is not None
    one, other = map(store.queue, row)
    job_id = one.enqueue("x", group="a")
    assert other.pause("a")

    assert other.claim_one() is other.get_job(job_id) is None
    assert "no such job" in other.explain(job_id).reason
    assert one.claim_one().id == job_id

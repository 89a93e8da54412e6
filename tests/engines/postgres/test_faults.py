"""The storms find each lock or check that is missing. Each fault changes the text of functions in the database."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import psycopg
import pytest

import rota
from support.wait import until

from .storm import Storm

FEW_GROUPS = Storm({}, groups=2, transactions=0.3)
ONE_PER_GROUP = replace(FEW_GROUPS, options={"max_running_per_group": 1})
ORDERED = replace(FEW_GROUPS, options={"ordered": True})


def plant(url: str, functions: tuple[str, ...], right: str, wrong: str) -> None:
    """Replace ``right`` by ``wrong`` in these functions."""
    with psycopg.connect(url) as connection:
        for name in functions:
            rows = connection.execute(
                "SELECT pg_get_functiondef(p.oid) FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace"
                " WHERE nspname = 'rota' AND proname = %s",
                (name,),
            )
            ((text,),) = rows.fetchall()
            assert right in text, f"{name} has no {right!r}"
            connection.execute(text.replace(right, wrong).encode())


TRY_LOCK = 'pg_try_advisory_xact_lock("rota".lock_of(p_queue))'
FAULTS = {
    "two claims give places away at once": (("claim",), TRY_LOCK, "true", ONE_PER_GROUP),
    "a claim does not lock its jobs": (
        ("lock_range",),
        "LIMIT p_n FOR UPDATE SKIP LOCKED",
        "LIMIT p_n",
        replace(FEW_GROUPS, batch=8),
    ),
    "the next job steps in above the limit": (("step_in",), "v_limit IS NOT NULL", "false", ONE_PER_GROUP),
    "an enqueue leaves no notice": (
        ("enqueue_many",),
        "FROM stored WHERE stage = 1",
        "FROM stored WHERE false",
        ONE_PER_GROUP,
    ),
    "a settlement leaves no notice": (
        ("pass_on",),
        "last_claims FROM unnest(p_free)",
        "last_claims FROM unnest(p_free) WHERE false",
        ONE_PER_GROUP,
    ),
    "the notice for a locked job is lost": (("renew_notices",), "FROM unnest(p_notices)", "WHERE false", ORDERED),
    "a place is taken from a job that is being claimed": (
        ("fill_place",),
        "IF NOT FOUND THEN",
        "IF false THEN",
        replace(ONE_PER_GROUP, priorities=9),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", FAULTS)
def test_storm_finds_a_missing_lock_or_check(postgres_url: str, name: str) -> None:
    """Contract: L10, L11."""
    functions, right, wrong, storm = FAULTS[name]
    plant(postgres_url, functions, right, wrong)

    until(lambda: replace(storm).run(postgres_url, 1), 240)


def test_claim_waits_for_a_transaction_if_it_does_not_skip_locked_jobs(postgres_url: str) -> None:
    """Contract: L11, Q15."""
    plant(postgres_url, ("claim",), "LIMIT 1 FOR UPDATE SKIP LOCKED", "LIMIT 1 FOR UPDATE")
    with rota.open(postgres_url) as store, rota.open(postgres_url) as other:
        queue = store.queue("mail")
        queue.enqueue("page", unique_key="page-42")
        watch = psycopg.connect(postgres_url, autocommit=True)
        with watch, ThreadPoolExecutor(1) as thread, store.transaction() as tx:
            queue.enqueue("page", unique_key="page-42", tx=tx)
            thread.submit(other.queue("mail").claim_one, "worker")
            until(lambda: watch.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone())


@pytest.mark.parametrize("is_planted", [False, True])
def test_next_job_is_lost_if_a_settlement_with_an_old_snapshot_gives_the_place_away(
    postgres_url: str, is_planted: bool
) -> None:
    """Contract: L4, L10."""
    if is_planted:
        plant(
            postgres_url, ("pass_on", "ack_one"), "current_setting('transaction_isolation') = 'read committed'", "true"
        )
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url) as connection:
        queue = store.queue("mail", ordered=True)
        queue.enqueue("first", group="anna")
        first = queue.claim_one("worker")
        # This writes its deadline into the job. If the next claim did so, the old snapshot could not settle the job.
        queue.peek()
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute("SELECT count(*) FROM rota.jobs")
        queue.enqueue("second", group="anna")
        # It handles the notice that the enqueue has left, and finds the place taken.
        assert queue.claim_one("worker") is None
        first.ack(tx=connection)
        connection.commit()

        second = queue.claim_one("worker")
        assert (second is None) == is_planted


@pytest.mark.parametrize("is_planted", [False, True])
@pytest.mark.parametrize(
    ("settled", "right", "wrong"),
    [(0, "(xmax = 0 OR xmax = xmin)", "true"), (1, "head.id < new.id AND head.is_settled", "head.id < new.id")],
    ids=["in the row of the job", "in the row of the group"],
)
def test_next_job_is_lost_if_claims_do_not_see_that_a_settlement_is_open(
    postgres_url: str, settled: int, right: str, wrong: str, is_planted: bool
) -> None:
    """The place of the running job is in one of two tables; see 03_heads.sql. Contract: L10, L11."""
    if is_planted:
        plant(postgres_url, ("fill_places",), right, wrong)
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url) as connection:
        queue = store.queue("mail", ordered=True)
        queue.enqueue_many([rota.JobSpec(number, group=group) for number in range(settled + 1) for group in ("a", "b")])
        for _ in range(settled):
            assert queue.ack_batch(queue.claim_batch("worker", 2), "worker") == 2
        running, _ = queue.claim_batch("worker", 2)
        running.ack(tx=connection)
        queue.enqueue_many([rota.JobSpec("next", group=running.group)] * 2)
        # It handles the notice that the enqueue has left.
        assert queue.claim_one("worker") is None
        connection.commit()

        assert (queue.claim_one("worker") is None) == is_planted


def test_ack_of_an_earlier_claim_counts_if_its_token_is_not_compared(postgres_url: str) -> None:
    """Contract: L10, Q6."""
    plant(postgres_url, ("ack_one",), "AND token = p_token", "")
    with rota.open(postgres_url) as store:
        queue = store.queue("mail")
        queue.enqueue("job")
        earlier = queue.claim_one("one", visibility=0.001)
        until(lambda: queue.claim_one("two"))

        assert earlier.ack()

"""What a claim loop cleans up and finds without a worker, on every engine."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
import redis

import rota
from rota import DeadLetterFilter, JobSpec
from rota.model.rules import CAUSE_LIMIT, CHUNK_SIZE, COUNT_LIMIT
from rota.testing import ManualClock

DAY = 86_400


@pytest.fixture
def store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as store:
        yield store


def count_state(store: rota.Store, engine: str, url: str, file: Path) -> int:
    """Count the stored keys, rates and pauses, which no query reports once they have expired."""
    if engine == "memory":
        return len(store.session.engine._database.state.queues["mail"].unique_keys)
    if engine == "valkey":
        with redis.Redis.from_url(url.partition("?")[0].replace("valkey", "redis", 1)) as client:
            names = "unique_keys", "group_rates", "pauses"
            return sum(client.hlen(key) for name in names for key in client.keys(f"*:{name}"))
    if engine == "sqlite":
        connection, tables = sqlite3.connect(file), ("rota_unique_keys", "rota_group_rates", "rota_pauses")
    else:
        connection, tables = psycopg.connect(url), ("rota.unique_keys", "rota.groups", "rota.pauses")
    with closing(connection):
        return sum(connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0] for table in tables)


def test_claims_free_expired_state(
    store: rota.Store, engine: str, url: str, sqlite_file: Path, clock: ManualClock
) -> None:
    """Contract: C5."""
    queue = store.queue("mail", rate_per_group="1/m")
    for day in range(20):
        queue.enqueue(day, group=f"user-{day}", unique_key=f"mail-{day}", unique_for=300)
        queue.claim_one().retry(delay=20, pause="group")
        clock.advance(DAY)
        queue.claim_one().ack()
    for _ in range(2):
        clock.advance(DAY)
        assert queue.claim_one() is None

    assert count_state(store, engine, url, sqlite_file) == 0


def test_a_claim_frees_one_chunk_and_no_job(
    store: rota.Store, engine: str, url: str, sqlite_file: Path, clock: ManualClock
) -> None:
    """Contract: C5."""
    queue, count = store.queue("mail", keep_done=1), CHUNK_SIZE + 10
    queue.enqueue_many([JobSpec(n, unique_key=f"mail-{n}", unique_for=300) for n in range(count)])
    jobs = queue.claim_batch(n=count)
    queue.ack_batch(jobs)
    held = queue.enqueue("held", unique_key="held", unique_for=2 * DAY, expires=1)
    clock.advance(DAY)

    for _ in range(3):
        queue.claim_one()
    assert count_state(store, engine, url, sqlite_file) > 10
    for _ in range(6):
        clock.advance(1)
        queue.claim_one()
    assert count_state(store, engine, url, sqlite_file) == 1
    assert (queue.get_job(jobs[0].id).state, queue.get_job(held).state) == ("done", "pending")


@pytest.mark.parametrize("death", ["fail", "nack", "crash"])
def test_consumers_keep_dead_applies_to_events_without_one(
    store: rota.Store, url: str, clock: ManualClock, death: str
) -> None:
    """Contract: T5."""
    with rota.open(url, clock=clock) as producer:
        plain = producer.transport("orders", max_attempts=1).publish("a", "paid")
        own = producer.transport("orders", keep_dead=DAY).publish("b", "paid")
    consumer, queue = store.transport("orders", keep_dead=600), store.queue("orders")
    for lease in consumer.claim_batch(n=2):
        if death != "crash":
            assert lease.job.fail() if death == "fail" else consumer.nack(lease)
    clock.advance(31)
    assert consumer.claim() is None

    queue.sweep_expired()
    assert [job.id for job in queue.dead_letters()] == [plain, own]
    clock.advance(600)
    queue.sweep_expired()
    assert [job.id for job in queue.dead_letters()] == [own]


def test_handler_follows_its_apps_keep_dead(store: rota.Store, clock: ManualClock) -> None:
    """Contract: T5."""
    app = rota.App(store)
    store.transport("orders").publish("a", "paid")
    store.transport("orders", keep_dead=600)

    @app.handler("orders")
    def handle(job: rota.Job) -> None:
        raise rota.Fail("no")

    app.run(burst=True)
    assert len(store.queue("orders").dead_letters()) == 1
    clock.advance(600)
    store.queue("orders").sweep_expired()
    assert store.queue("orders").dead_letters() == []


@pytest.mark.long
def test_failures_finds_matches_behind_newer_dead_letters(store: rota.Store, clock: ManualClock) -> None:
    """Contract: D2."""
    queue, died_at = store.queue("mail"), clock.now()
    for name, count in ("invoice", 3), ("newsletter", COUNT_LIMIT + CHUNK_SIZE + 1):
        queue.enqueue_many([JobSpec(0, name=name, expires=0) for _ in range(count)])
        queue.sweep_expired()
        clock.advance(1)

    (group,) = queue.failures(DeadLetterFilter(name="invoice"))
    assert (group.count, group.capped, group.first_at, group.last_at) == (3, False, died_at, died_at)
    assert [(group.count, group.capped) for group in queue.failures()] == [(COUNT_LIMIT, True)]


@pytest.mark.long
def test_failures_finds_matches_behind_other_causes(store: rota.Store) -> None:
    """Contract: D2."""
    queue = store.queue("mail")
    queue.enqueue_many([JobSpec(0, name="newsletter") for _ in range(CAUSE_LIMIT)] + [JobSpec(0, name="invoice")])
    letters = str.maketrans("0123456789", "ghijklmnop")  # A cause masks numbers.
    for job in queue.claim_batch(n=CAUSE_LIMIT + 1):
        job.fail("zebra" if job.name == "invoice" else f"error {job.id}".translate(letters))

    assert [group.cause for group in queue.failures(DeadLetterFilter(name="invoice"))] == ["zebra"]
    assert len(queue.failures(limit=CAUSE_LIMIT + 1)) == CAUSE_LIMIT

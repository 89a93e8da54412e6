"""The grants in the PostgreSQL guide give each role the documented privileges."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest
from runner import read_blocks

import rota

PAGE = Path(__file__).resolve().parents[2] / "docs" / "operations" / "postgresql.md"


@pytest.fixture
def open_as(empty_postgres_url: str) -> Iterator[Callable[[str], rota.Store]]:
    """Return a function that opens the store as a given role."""
    rota.open(empty_postgres_url, migrate=True).close()
    (grants,) = [block.text for block in read_blocks(PAGE.read_text(encoding="utf-8")) if block.kind == "sql"]
    with psycopg.connect(empty_postgres_url, autocommit=True) as connection:
        connection.execute("CREATE ROLE shop LOGIN; CREATE ROLE reports LOGIN")
        connection.execute(grants.encode())
    yield lambda role: rota.open(empty_postgres_url.replace("postgres@", f"{role}@"))
    with psycopg.connect(empty_postgres_url, autocommit=True) as connection:
        connection.execute("DROP OWNED BY shop, reports; DROP ROLE shop, reports")


def test_application_can_write_and_reports_can_only_read(open_as: Callable[[str], rota.Store]) -> None:
    with open_as("shop") as store:
        orders = store.queue("orders", ordered=True, on_dead="pause")
        orders.enqueue("created", group="17", unique_key="17-created")
        orders.enqueue_many([rota.JobSpec(number, group=str(number % 9)) for number in range(600)])
        jobs = orders.claim_batch("worker", 5)
        assert orders.heartbeat_batch(jobs) == []
        assert [jobs[0].ack(), jobs[1].retry(), jobs[2].release(), jobs[3].fail()] == [True] * 4
        orders.redrive([jobs[3].id])
        assert orders.resume(jobs[3].group)
        assert orders.cancel(jobs[4].id)
        assert orders.sweep_expired() == 0

    with open_as("reports") as store:
        orders = store.queue("orders")
        assert orders.stats().pending == len(orders.jobs(limit=1000)) == 599
        assert len(orders.groups()) == 9
        assert orders.explain(group="8").claimable
        for change in (
            lambda: orders.enqueue("sent"),
            orders.claim_one,
            orders.pause,
            lambda: orders.purge("pending"),
        ):
            with pytest.raises(rota.EngineUnavailable, match="the role lacks a privilege"):
                change()

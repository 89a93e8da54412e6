"""The grants in the PostgreSQL guide give each role the documented privileges."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest
from runner import read_blocks

import rota
from rota.engines.postgres.migrations import data_tables
from rota.model import rules
from support.cli import Cli

PAGE = Path(__file__).resolve().parents[2] / "docs" / "operations" / "postgresql.md"


@pytest.fixture
def open_as(empty_postgres_url: str) -> Iterator[Callable[[str], rota.Store]]:
    """Return a function that opens the store as a given role."""
    rota.open(empty_postgres_url, migrate=True).close()
    (grants,) = [block.text for block in read_blocks(PAGE.read_text(encoding="utf-8")) if block.kind == "sql"]
    with psycopg.connect(empty_postgres_url, autocommit=True) as connection:
        connection.execute("CREATE ROLE shop LOGIN; CREATE ROLE reports LOGIN")
        connection.execute("CREATE ROLE stranger; GRANT USAGE ON SCHEMA rota TO stranger")
        connection.execute(grants.encode())
    yield lambda role: rota.open(empty_postgres_url.replace("postgres@", f"{role}@"))
    with psycopg.connect(empty_postgres_url, autocommit=True) as connection:
        connection.execute("DROP OWNED BY shop, reports, stranger; DROP ROLE shop, reports, stranger")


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
        with store.transaction() as tx:
            tx.notify("news")

    with open_as("reports") as store:
        orders = store.queue("orders")
        assert orders.stats().pending == len(orders.jobs(limit=1000)) == 599
        assert len(orders.groups()) == 9
        assert orders.explain(group="8").claimable
        store.listen("news").close()
        for change in (
            lambda: orders.enqueue("sent"),
            orders.claim_one,
            orders.pause,
            lambda: store.notify("news"),
            lambda: orders.purge("pending"),
        ):
            with pytest.raises(rota.EngineUnavailable, match="the role lacks a privilege"):
                change()


ARGUMENTS = {"bigint": "1", "integer": "1", "text": "'orders'", "boolean": "true", "json": "'{}'"}
FUNCTIONS = """
SELECT proname, prosecdef, coalesce(proargnames, '{}'), proargtypes::oid[]::regtype[]::text[]
FROM pg_proc WHERE pronamespace = 'rota'::regnamespace
"""


@pytest.mark.parametrize("role", ["reports", "stranger"])
def test_no_function_lets_a_read_only_role_write(
    open_as: Callable[[str], rota.Store], empty_postgres_url: str, role: str
) -> None:
    """Every function is called with next year's time, when each of these jobs would be due for some change."""
    with open_as("shop") as store:
        orders = store.queue("orders")
        for options in ({}, {"delay": 3600}, {"expires": 3600}):
            orders.enqueue_many([rota.JobSpec(number, **options) for number in range(rules.CHUNK_SIZE + 1)])
        orders.claim_batch("worker", rules.CHUNK_SIZE + 1)
        store.notify("news")
        next_year = str(int((store.now() + 365 * 86_400) * 1e6))

    with psycopg.connect(empty_postgres_url, autocommit=True) as db:

        def contents() -> list[object]:
            tables = ["meta", *data_tables()]
            return [db.execute(f"SELECT t::text FROM rota.{name} t ORDER BY 1".encode()).fetchall() for name in tables]

        before, functions = contents(), db.execute(FUNCTIONS).fetchall()
        db.execute(f"SET ROLE {role}; SET search_path = rota".encode())
        answered = set()
        for name, _, parameters, types in functions:
            values = [
                f"({next_year if parameter == 'p_now' else ARGUMENTS.get(type_, 'NULL')})::{type_}"
                for parameter, type_ in zip(parameters, types, strict=False)
            ]
            with suppress(psycopg.DatabaseError):
                db.execute(f"SELECT {name}({', '.join(values)})::text".encode())
                answered.add(name)
        db.execute("RESET ROLE")

        assert contents() == before
    definers = {name for name, is_definer, *_ in functions if is_definer}
    assert definers == {"enqueue", "protect_id_sequence", "prune_notifications"}
    assert answered & definers == definers - {"enqueue"}


def test_a_read_only_role_is_sent_from_peek_to_jobs(
    open_as: Callable[[str], rota.Store],
    empty_postgres_url: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Contract: Q14."""
    with open_as("shop") as store:
        job_id = store.queue("orders").enqueue("created", group="17")
        assert [job.id for job in store.queue("orders").peek()] == [job_id]
    cli = Cli(empty_postgres_url.replace("postgres@", "reports@"), capsys, monkeypatch)

    with open_as("reports") as store:
        with pytest.raises(rota.EngineUnavailable, match=r"use jobs\(\)") as refusal:
            store.queue("orders").peek()
        assert refusal.value.permanent
        assert [job.id for job in store.queue("orders").jobs()] == [job_id]
    assert "without --next" in cli("jobs", "orders", "--next").err
    assert "created" in cli.ok("jobs", "orders").out
    assert cli.ok("explain", "orders", "--json").json["claimable"]


def test_a_dedicated_owner_can_migrate_but_has_no_access_to_the_applications_tables(empty_postgres_url: str) -> None:
    """Contract: X9."""
    setup = "CREATE ROLE rota_owner LOGIN; CREATE SCHEMA rota AUTHORIZATION rota_owner"
    url = empty_postgres_url.replace("postgres@", "rota_owner@")
    with psycopg.connect(empty_postgres_url, autocommit=True) as admin:
        admin.execute(f"{setup}; CREATE TABLE customers ()".encode())
        try:
            with rota.open(url, migrate=True) as store, psycopg.connect(url) as owner:
                admin.execute("SELECT rota.enqueue('refund')")
                assert store.queue().claim_one().name == "refund"
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    owner.execute("SELECT FROM customers")
        finally:
            admin.execute("DROP OWNED BY rota_owner CASCADE; DROP ROLE rota_owner")

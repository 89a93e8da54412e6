"""A server that comes back without its newest commits: a restored copy, or a standby that was promoted (C10)."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

import rota
from support.pooler import pooler
from support.postgres import Server

COUNT = 20


@pytest.fixture
def server() -> Iterator[Server]:
    server = Server(settings=("hot_standby=on",))
    yield server
    server.close()


def copy_data(server: Server) -> Path:
    """Copy the data of a stopped server."""
    target = server.data.with_name("copy")
    shutil.copytree(server.data, target)
    for path in (target, *target.rglob("*")):
        shutil.chown(path, server.data.owner(), server.data.group())
    return target


def claim_and_enqueue(store: Any) -> tuple[list[Any], list[int]]:
    """Return claims, and the ids of new jobs."""
    queue = store.queue("mail")
    claims = queue.claim_batch("worker", COUNT)
    assert len(claims) == COUNT
    return claims, queue.enqueue_many(range(COUNT))


@pytest.mark.parametrize("becomes", ["restored copy", "promoted standby"])
@pytest.mark.parametrize("starts_of_copy", [pytest.param(1, marks=pytest.mark.long), 2])
def test_old_claims_are_not_valid_and_ids_are_new(server: Server, becomes: str, starts_of_copy: int) -> None:
    """The lost server and the new one may have started equally often, so counting starts would not help."""
    with rota.open(server.dsn(), create=True) as before, rota.open(server.dsn()) as after:
        before.queue("mail").enqueue_many(range(2 * COUNT))
        server.stop()
        original, copy = server.data, copy_data(server)

        server.start()
        old_claims, lost_ids = claim_and_enqueue(before)
        server.crash()
        assert original == server.data

        server.data = copy
        for _ in range(starts_of_copy - 1):
            server.start()
            server.stop()
        if becomes == "promoted standby":
            (copy / "standby.signal").touch()
        server.start()
        if becomes == "promoted standby":
            assert len(after.queue("mail").jobs(limit=1)) == 1
            server.execute("SELECT pg_promote()")
        _, new_ids = claim_and_enqueue(after)

        assert not set(lost_ids) & set(new_ids)
        assert [claim.ack() for claim in old_claims] == [False] * COUNT


def test_ids_begin_at_one_until_the_server_restarts(postgres_url: str) -> None:
    with rota.open(postgres_url) as store:
        assert store.queue("mail").enqueue("first") == 1


def test_server_that_was_replaced_behind_a_pooler(postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The connection to the pooler stays open all the time."""
    monkeypatch.setattr("rota.engines.postgres.executor._LIFETIME_BEHIND_POOLER", 0)
    with pooler(postgres_url) as between, rota.open(between.url, notify=False) as store:
        queue = store.queue("mail")
        first = queue.enqueue("first")
        with psycopg.connect(postgres_url) as connection:
            connection.execute("UPDATE rota.meta SET server_started = server_started - interval '1 day'")

        assert queue.enqueue("second") > first + 1_000_000_000


@pytest.mark.parametrize("is_emptied", [False, True], ids=["tables made anew", "tables emptied"])
def test_dump_that_is_restored_on_the_same_server(postgres_url: str, postgres_server: Server, is_emptied: bool) -> None:
    """The server has not started again, so that cannot show what is lost."""

    def run(program: str, *arguments: str, text: str | None = None) -> str:
        command = [postgres_server.binaries / program, *arguments, postgres_url]
        return subprocess.run(command, input=text, check=True, capture_output=True, text=True).stdout

    with rota.open(postgres_url) as store:
        store.queue("mail").enqueue_many(range(COUNT))
    dump = run("pg_dump", "--schema=rota", *(["--data-only"] if is_emptied else []))
    with rota.open(postgres_url) as store:
        _, lost_ids = claim_and_enqueue(store)
    with psycopg.connect(postgres_url) as connection:
        tables = connection.execute(
            "SELECT string_agg('rota.' || tablename, ',') FROM pg_tables WHERE schemaname = 'rota'"
        )
        (names,) = tables.fetchone() or ("",)
        connection.execute((f"TRUNCATE {names}" if is_emptied else "DROP SCHEMA rota CASCADE").encode())
    run("psql", "--set=ON_ERROR_STOP=1", text=dump)

    with rota.open(postgres_url) as store:
        _, new_ids = claim_and_enqueue(store)
    assert not set(lost_ids) & set(new_ids)


def test_copy_that_pg_dump_has_made(postgres_url: str) -> None:
    """On its new server, the fronts of the line must not wait for a transaction that comes much later."""
    with rota.open(postgres_url) as store:
        store.queue("mail").enqueue("job")
    with psycopg.connect(postgres_url) as connection:
        connection.execute(
            "INSERT INTO rota.fronts VALUES ('mail', 1, 1, 1, 0, 0, 0, '{}', '{}', '{}', 0, 0, '999999999')"
        )
        connection.execute("UPDATE rota.meta SET server_started = server_started - interval '1 day'")

    with rota.open(postgres_url) as store:
        assert store.queue("mail").claim_one().ack()

    with psycopg.connect(postgres_url) as connection:
        far_ahead = connection.execute("SELECT 1 FROM rota.fronts WHERE horizon_xid = '999999999'")
        assert far_ahead.fetchone() is None

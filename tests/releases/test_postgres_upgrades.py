"""Migrating the PostgreSQL schemas of earlier releases while they are in use."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest

import rota
from rota.engines.postgres import migration_locks, migrations
from support.postgres import is_blocking
from support.wait import FOREVER, until

from .fleet import NEW, OLD, Fleet
from .history import LOCKED_OUT

type Connection = psycopg.Connection[Any]

CATALOG = """
SELECT to_jsonb(meta) - 'server_started' - 'table_file', ARRAY(SELECT tgname FROM pg_trigger ORDER BY 1),
    ARRAY(SELECT xmin::text FROM pg_proc WHERE pronamespace = 'rota'::regnamespace ORDER BY oid)
FROM rota.meta
"""
ONE_TABLE_ONLY = """
CREATE FUNCTION public.count_locks() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    ASSERT 1 >= (SELECT count(DISTINCT relation) FROM pg_locks JOIN pg_class c ON c.oid = relation
        WHERE pid = pg_backend_pid() AND relkind = 'r' AND mode ~ '^(Share|ShareRowExclusive|(Access)?Exclusive)Lock');
    RETURN NULL;
END $$;
CREATE TRIGGER count_locks AFTER UPDATE ON rota.meta EXECUTE FUNCTION public.count_locks();
"""


@pytest.fixture
def engine() -> str:
    return "postgresql"


@pytest.fixture
def release() -> str:
    """The release whose upgrade locks the most tables."""
    return "0.1.0"


@pytest.fixture
def admin(old_url: str) -> Iterator[Connection]:
    with psycopg.connect(old_url, autocommit=True) as connection:
        yield connection


def migrate(url: str) -> list[str]:
    with rota.open(url, migrate=True) as store:
        return list(store.session.engine.applied_migrations)


def has_replica_trigger(connection: Connection) -> bool:
    return connection.execute("SELECT FROM pg_trigger WHERE tgname = 'forget_cursor'").rowcount == 1


def report(connection: Connection, worker: str, *, age: int, **about: Any) -> None:
    connection.execute(
        "INSERT INTO rota.workers VALUES (%s, 0, (extract(epoch FROM now()) - %s) * 1e6, %s)",
        (worker, age, json.dumps(about)),
    )


@pytest.mark.parametrize(
    "release",
    [
        "0.1.0",
        *(pytest.param(name, marks=pytest.mark.long) for name in ("0.2.0.dev3", OLD, "0.3.0.dev5", "0.3.0.dev7")),
    ],
)
def test_migration_gets_past_traffic_one_table_at_a_time(old_url: str, admin: Connection) -> None:
    """Every request outlasts a first attempt. The report is long, but not in the way."""
    admin.execute(ONE_TABLE_ONLY)
    request = "BEGIN; LOCK TABLE rota.scan_ranges, rota.unique_keys IN ROW EXCLUSIVE MODE"
    with ThreadPoolExecutor() as threads, psycopg.connect(old_url) as long_report:
        long_report.execute("SELECT FROM rota.jobs, rota.scan_ranges")
        admin.execute(request)
        migration = threads.submit(migrate, old_url)
        while until(lambda: migration.done() or is_blocking(admin)) and not migration.done():
            time.sleep(1.5 * migration_locks.LOCK_TIMEOUT_MS / 1000)
            admin.execute(f"COMMIT; {request}")
        admin.execute("COMMIT")

    assert migration.result()[-1] == migrations.migration_names()[-1]
    assert has_replica_trigger(admin)


def test_one_long_transaction_never_earns_the_longer_wait(
    old_url: str, admin: Connection, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(migration_locks, "TRAFFIC_LOCK_TIMEOUT_MS", int(FOREVER * 1000))
    with ThreadPoolExecutor() as threads:
        with admin.transaction():
            admin.execute("SELECT FROM rota.unique_keys")
            migration = threads.submit(migrate, old_url)
            until(lambda: caplog.text.count(f"session {admin.info.backend_pid} ") >= 2)
        assert migration.result()


def test_migration_that_gives_up_says_what_it_changed_and_can_be_resumed(
    old_url: str, admin: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def give_up_at(table: str, outcome: str) -> Any:
        with admin.transaction(), monkeypatch.context() as patch:
            patch.setattr(migrations, "GIVE_UP_AFTER", 0)
            admin.execute(f"LOCK TABLE rota.{table} IN ROW EXCLUSIVE MODE".encode())
            with pytest.raises(rota.EngineBusy, match=f"session {admin.info.backend_pid} .*{outcome}"):
                migrate(old_url)
        return admin.execute(CATALOG).fetchone()

    before = admin.execute(CATALOG).fetchone()

    assert give_up_at("scan_ranges", "Nothing was changed") == before
    assert give_up_at("unique_keys", "The schema keeps its version")[0] == before[0]
    assert has_replica_trigger(admin)
    assert migrate(old_url) == migrations.migration_names()[1:]


@pytest.mark.long
def test_concurrent_upgrades_apply_each_migration_once(old_url: str) -> None:
    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(migrate, [old_url] * 4)) == [[], [], [], migrations.migration_names()[1:]]


@pytest.mark.parametrize("release", ["0.1.0", OLD])
def test_live_workers_of_the_first_release_prevent_any_change(old_url: str, admin: Connection) -> None:
    report(admin, "web-1", age=0, version="0.1.0")
    report(admin, "web-2", age=0, version="0.1.0")
    report(admin, "killed", age=31, version="0.1.0")
    report(admin, "upgraded", age=0, version="0.2.0", claim_rules=1)
    before = admin.execute(CATALOG).fetchone()
    refusal = r"workers of Rota 0\.1\.0 \(web-1, web-2\): stop them"
    with pytest.raises(rota.SchemaMismatch) as outdated:
        rota.open(old_url)

    with pytest.raises(rota.SchemaMismatch, match=refusal):
        migrate(old_url)
    with pytest.raises(psycopg.DatabaseError, match=refusal):
        admin.execute(outdated.value.sql)
    admin.execute("ROLLBACK")
    assert admin.execute(CATALOG).fetchone() == before

    admin.execute("DELETE FROM rota.workers WHERE id LIKE 'web-%'")
    admin.execute(outdated.value.sql)
    assert migrate(old_url) == []
    assert has_replica_trigger(admin)


def test_only_the_first_releases_own_functions_are_dropped(old_url: str, admin: Connection) -> None:
    admin.execute("CREATE FUNCTION rota.settle(invoice integer) RETURNS integer RETURN invoice")

    migrate(old_url)

    functions = admin.execute(
        "SELECT proname, pronargs FROM pg_proc WHERE proname IN ('claim', 'save_checkpoint', 'settle') ORDER BY 1"
    )
    assert sorted(functions) == [("claim", 10), ("claim", 11), ("settle", 1)]


@pytest.mark.long
@pytest.mark.parametrize("release", [LOCKED_OUT, OLD])
def test_no_request_fails_during_the_migration(fleet: Fleet, release: str) -> None:
    shutil.copy(Path(__file__).with_name("traffic.py"), fleet.folder)
    (log := fleet.folder / "committed.log").touch()

    def wait_for_requests() -> None:
        count = len(log.read_text().split())
        until(lambda: producer.poll() is not None or len(log.read_text().split()) >= count + 40)

    fleet.run(release, "-m", "rota", "migrate")
    producer = fleet.start(release, "traffic.py")
    wait_for_requests()
    assert migrate(fleet.url)
    wait_for_requests()
    fleet.stop_producers(producer)

    with rota.open(fleet.url) as store:
        stored = [job.payload for job in store.queue("mails").jobs(limit=1_000_000)]
    assert sorted(stored) == sorted(log.read_text().split())


@pytest.mark.long
def test_notes_leave_no_rows_behind_in_either_release(fleet: Fleet) -> None:
    shutil.copy(Path(__file__).with_name("notes.py"), fleet.folder)

    def rows_after(version: str, rounds: int) -> int:
        fleet.run(version, "notes.py", str(rounds))
        with psycopg.connect(fleet.url) as connection:
            return connection.execute(
                "SELECT FROM (SELECT queue FROM rota.dirty_groups UNION ALL SELECT queue FROM rota.scan_ranges) rows"
                " WHERE queue = 'rota.bindings'"
            ).rowcount

    fleet.run(OLD, "-m", "rota", "migrate")
    assert rows_after(OLD, 3) >= 60  # Two for each manual run.
    migrate(fleet.url)

    assert rows_after(OLD, 3) <= 2
    assert rows_after(NEW, 3) <= 2

"""Creating and upgrading the schema, and using it with limited privileges."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

import rota
from conformance.suite.fixtures import drain
from rota.engines.postgres import migrations
from rota.errors import EngineBusy, EngineUnavailable, SchemaMismatch
from support.databases import Databases
from support.forks import PROCESSES
from support.postgres import Server
from support.reserved_ids import reserve, store_reserved
from support.wait import until


def open_and_enqueue(url: str) -> int:
    with rota.open(url, migrate=True) as store:
        return store.queue("mail").enqueue("job")


def test_missing_schema(empty_postgres_url: str) -> None:
    with pytest.raises(SchemaMismatch, match=r"has no schema 'rota'.*run `rota migrate --url \S+`.*migrate=true"):
        rota.open(empty_postgres_url)

    rota.open(empty_postgres_url, create=True).close()

    rota.open(empty_postgres_url).close()


def test_outdated_schema(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """`create` leaves it alone, and `migrate` upgrades it while an older process keeps working."""
    with rota.open(empty_postgres_url, create=True) as before:
        newest = migrations.newest().number
        scripts = [*migrations.migration_scripts(), "CREATE TABLE later (x integer);"]
        monkeypatch.setattr(migrations, "migration_scripts", lambda: scripts)
        with pytest.raises(SchemaMismatch, match=f"has version {newest} .* needs {newest + 1}: run `rota"):
            rota.open(empty_postgres_url, create=True)

        with rota.open(empty_postgres_url, migrate=True) as after:
            before.queue("mail").enqueue("job")
            assert [job.payload for job in after.queue("mail").jobs()] == ["job"]


@pytest.fixture
def locked_store(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A store that needs a migration, and the open transaction that is in its way."""
    with (
        rota.open(empty_postgres_url, create=True) as store,
        psycopg.connect(empty_postgres_url, application_name="backup") as connection,
    ):
        connection.execute("SELECT FROM rota.jobs")
        scripts = [*migrations.migration_scripts(), "ALTER TABLE jobs ADD COLUMN later integer;"]
        monkeypatch.setattr(migrations, "migration_scripts", lambda: scripts)
        yield store, connection


def test_waiting_migration_lets_others_pass(
    empty_postgres_url: str, locked_store: Any, caplog: pytest.LogCaptureFixture
) -> None:
    store, connection = locked_store
    with ThreadPoolExecutor() as threads:
        migration = threads.submit(open_and_enqueue, empty_postgres_url)
        try:
            until(lambda: f"session {connection.info.backend_pid} (role postgres, backup" in caplog.text)
            store.queue("mail").enqueue("before")
            assert drain(store.queue("mail")) == ["before"]
        finally:
            connection.commit()
        migration.result()

    assert drain(store.queue("mail")) == ["job"]


def test_blocked_migration_gives_up(
    empty_postgres_url: str, locked_store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, connection = locked_store
    monkeypatch.setattr(migrations, "GIVE_UP_AFTER", 0)

    with pytest.raises(EngineBusy, match=f"gave up .* session {connection.info.backend_pid} .*Nothing was changed"):
        rota.open(empty_postgres_url, migrate=True)

    assert store.diagnostics()["schema_version"] == migrations.newest().number - 1


@pytest.mark.parametrize(
    "trial", [None, "CREATE INDEX ON jobs (attempts);", "ALTER TABLE jobs ADD COLUMN later float DEFAULT random();"]
)
def test_migrations_neither_scan_nor_rewrite_a_table(empty_postgres_url: str, trial: str | None) -> None:
    """Writes would wait for either. The trial migrations show that the check notices."""
    first, *later = migrations.migration_scripts()
    activity = """
        SELECT relname, seq_scan + coalesce(idx_scan, 0), pg_relation_filenode(relid) FROM pg_stat_xact_user_tables
        WHERE relname <> 'meta'
    """
    with psycopg.connect(empty_postgres_url) as connection:
        connection.execute(first.encode())
        before = set(connection.execute(activity))
        for script in [*later, trial or ""]:
            connection.execute(script.encode())
        touched = {table for table, *_ in before - set(connection.execute(activity))}

    assert touched == ({"jobs"} if trial else set())


def test_newer_schema_is_accepted_while_compatible(postgres_url: str) -> None:
    newest = migrations.newest().number
    with psycopg.connect(postgres_url) as connection:
        connection.execute("UPDATE rota.meta SET schema_version = %s", (newest + 1,))
    rota.open(postgres_url, migrate=True).close()

    with psycopg.connect(postgres_url) as connection:
        connection.execute("UPDATE rota.meta SET compatible_from = %s", (newest + 1,))
    with pytest.raises(SchemaMismatch, match="upgrade Rota"):
        rota.open(postgres_url, migrate=True)


def test_migrate_applies_changed_functions(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rota.open(empty_postgres_url, create=True).close()
    text = migrations.functions_script() + "CREATE FUNCTION added() RETURNS int LANGUAGE sql AS 'SELECT 1';"
    monkeypatch.setattr(migrations, "functions_script", lambda: text)

    rota.open(empty_postgres_url, migrate=True).close()

    with psycopg.connect(empty_postgres_url) as connection:
        assert connection.execute("SELECT rota.added()").fetchone() == (1,)


def test_failed_migration_leaves_nothing(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrations, "functions_script", lambda: "SELECT 1/0;")

    with pytest.raises(EngineUnavailable, match="division by zero"):
        rota.open(empty_postgres_url, migrate=True)

    with psycopg.connect(empty_postgres_url) as connection:
        assert connection.execute("SELECT count(*) FROM pg_namespace WHERE nspname = 'rota'").fetchone() == (0,)


@pytest.mark.long
def test_concurrent_migrations(empty_postgres_url: str) -> None:
    with PROCESSES.Pool(4) as pool:
        assert sorted(pool.map(open_and_enqueue, [empty_postgres_url] * 4, chunksize=1)) == [1, 2, 3, 4]


def test_printed_script_creates_the_same_schema(
    empty_postgres_url: str, postgres_server: Server, postgres_databases: Databases
) -> None:
    def describe(url: str) -> list[Any]:
        with psycopg.connect(url) as connection:
            return connection.execute(
                "SELECT table_name, column_name, data_type, column_default FROM information_schema.columns"
                " WHERE table_schema = 'rota' UNION ALL SELECT tablename, indexname, indexdef, NULL FROM pg_indexes"
                " WHERE schemaname = 'rota' UNION ALL SELECT proname, pg_get_function_identity_arguments(oid), prosrc,"
                " array_to_string(proconfig, ',') FROM pg_proc WHERE pronamespace = 'rota'::regnamespace"
                " ORDER BY 1, 2, 3"
            ).fetchall()

    with psycopg.connect(empty_postgres_url, autocommit=True) as connection:
        connection.execute(migrations.script("rota", migrations.Version()).encode())

    assert describe(empty_postgres_url) == describe(postgres_server.dsn(postgres_databases.template))
    assert "nothing to do" in migrations.script("rota", migrations.newest())


def test_schemas_are_isolated(empty_postgres_url: str) -> None:
    """A schema's name may be an SQL keyword."""
    with (
        rota.open(empty_postgres_url, schema="select", migrate=True) as one,
        rota.open(empty_postgres_url, schema="a" * 63, migrate=True) as other,
    ):
        one.queue("mail").enqueue("job")
        assert other.queue("mail").claim_one() is None
        assert one.session.engine.url.endswith("?schema=select")


def test_one_connection_serves_several_schemas(empty_postgres_url: str) -> None:
    """This includes a schema that was dropped and recreated."""
    with (
        rota.open(empty_postgres_url, schema="one", migrate=True) as one,
        rota.open(empty_postgres_url, schema="other", migrate=True) as other,
        psycopg.connect(empty_postgres_url) as connection,
    ):
        for store in (one, other):
            store.queue("mail").enqueue("job", tx=connection)
        connection.execute("DROP SCHEMA one CASCADE")
        connection.commit()
        with rota.open(empty_postgres_url, schema="one", migrate=True) as new:
            new.queue("mail").enqueue("new job", tx=connection)
            connection.commit()
            assert new.queue("mail").claim_one().payload == "new job"
        assert other.queue("mail").claim_one().payload == "job"


def test_renamed_schema(empty_postgres_url: str) -> None:
    """Until it is migrated, its functions would use whichever schema has the old name."""
    with rota.open(empty_postgres_url, migrate=True) as store:
        store.queue("mail").enqueue("job")
    with psycopg.connect(empty_postgres_url) as connection:
        connection.execute("ALTER SCHEMA rota RENAME TO jobs")
    rota.open(empty_postgres_url, create=True).close()

    with pytest.raises(SchemaMismatch, match=r"renamed schema 'jobs'.*run `rota migrate .*`") as refused:
        rota.open(empty_postgres_url, schema="jobs", create=True)
    assert "CREATE OR REPLACE FUNCTION" in refused.value.sql

    with rota.open(empty_postgres_url, schema="jobs", migrate=True) as store:
        assert drain(store.queue("mail")) == ["job"]
        store.queue("mail").enqueue("new job")
        assert drain(store.queue("mail")) == ["new job"]


def test_publication_for_all_tables_allows_deletes(empty_postgres_url: str) -> None:
    with rota.open(empty_postgres_url, migrate=True) as store, psycopg.connect(empty_postgres_url) as connection:
        connection.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        connection.commit()
        without_identity = connection.execute(
            "SELECT relname FROM pg_class t WHERE relnamespace = 'rota'::regnamespace AND relkind = 'r'"
            " AND relpersistence = 'p' AND relreplident = 'd'"
            " AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = t.oid AND indisprimary)"
        ).fetchall()
        mails = store.queue("mails", ordered=True)
        mails.enqueue_many([rota.JobSpec(number, group="ada") for number in range(3)])

        assert [(job.payload, job.ack()) for job in iter(lambda: mails.claim_one("worker"), None)] == [
            (0, True),
            (1, True),
            (2, True),
        ]
        assert without_identity == []


def test_read_only_role(postgres_url: str) -> None:
    with rota.open(postgres_url) as store:
        store.queue("mail").enqueue("job")
    with psycopg.connect(postgres_url) as connection:
        connection.execute("CREATE ROLE reader LOGIN")
        connection.execute("GRANT USAGE ON SCHEMA rota TO reader")
        connection.execute("GRANT SELECT ON ALL TABLES IN SCHEMA rota TO reader")
        connection.execute("UPDATE rota.meta SET server_started = server_started - interval '1 day'")
    try:
        with rota.open(postgres_url.replace("postgres@", "reader@")) as store:
            assert [job.payload for job in store.queue("mail").jobs()] == ["job"]
            assert store.queue("mail").stats().ready == store.overview()[0].ready == 1
            (job,) = store.queue("mail").jobs()
            assert store.session.engine.queue("mail", {}).watch(job.id) is not None
            with pytest.raises(EngineUnavailable, match="permission denied"):
                store.queue("mail").enqueue("refused")
    finally:
        with psycopg.connect(postgres_url) as connection:
            connection.execute("DROP OWNED BY reader")
            connection.execute("DROP ROLE reader")


def test_row_level_security_without_a_policy_is_refused(postgres_url: str) -> None:
    """Otherwise the store would look empty to everyone but its owner."""
    with psycopg.connect(postgres_url) as connection:
        connection.execute("CREATE ROLE shop LOGIN")
        connection.execute("GRANT USAGE ON SCHEMA rota TO shop")
        connection.execute("GRANT ALL ON ALL TABLES IN SCHEMA rota TO shop")
        connection.execute("GRANT ALL ON ALL SEQUENCES IN SCHEMA rota TO shop")
        connection.execute("ALTER TABLE rota.jobs ENABLE ROW LEVEL SECURITY")
    url = postgres_url.replace("postgres@", "shop@")
    try:
        with rota.open(postgres_url) as store:
            store.queue("mail").enqueue("job")
        with pytest.raises(EngineUnavailable, match=r"hides all rows of rota\.jobs from role shop"):
            rota.open(url)

        with psycopg.connect(postgres_url) as connection:
            connection.execute("CREATE POLICY all_jobs ON rota.jobs USING (true)")
        with rota.open(url) as store:
            assert drain(store.queue("mail")) == ["job"]
    finally:
        with psycopg.connect(postgres_url) as connection:
            connection.execute("DROP OWNED BY shop")
            connection.execute("DROP ROLE shop")


def test_insert_only_role_can_enqueue(postgres_url: str) -> None:
    with psycopg.connect(postgres_url, autocommit=True) as connection:
        connection.execute(
            """CREATE ROLE producer LOGIN;
            GRANT USAGE ON SCHEMA rota TO producer;
            GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA rota TO producer;
            GRANT USAGE ON ALL SEQUENCES IN SCHEMA rota TO producer"""
        )
        try:
            with rota.open(postgres_url.replace("postgres@", "producer@")) as store:
                queue = store.queue("mail")
                queue.enqueue_many(rota.JobSpec(number, group="ada") for number in range(600))
                queue.start_batch(["part"], rota.JobSpec("callback"))
                store_reserved(queue, *reserve(queue, "reserved"))
                assert queue.stats().pending == 602
        finally:
            connection.execute("DROP OWNED BY producer; DROP ROLE producer")


@pytest.mark.parametrize("options", [{}, {"create": True}, {"migrate": True}], ids=str)
def test_schema_of_another_application_is_refused(empty_postgres_url: str, options: dict[str, Any]) -> None:
    with psycopg.connect(empty_postgres_url) as connection:
        connection.execute("CREATE SCHEMA rota")
        connection.execute("CREATE TABLE rota.meta AS SELECT 'shop' AS title")

    with pytest.raises(SchemaMismatch, match="not Rota's"):
        rota.open(empty_postgres_url, **options)

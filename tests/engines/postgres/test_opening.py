"""Opening a store on PostgreSQL: addresses, the schema, servers that cannot be used, and passwords."""

from __future__ import annotations

import logging
import re
import socket
import traceback
from collections.abc import Callable
from typing import Any

import psycopg
import pytest
from rota.engines.postgres.address import read_address

import rota
from conformance.suite.fixtures import drain
from rota.engines.postgres import connection as connecting
from rota.engines.postgres import migrations as migrating
from rota.errors import EngineUnavailable, SchemaMismatch
from support.databases import Databases
from support.forks import PROCESSES
from support.postgres import Server

from .storm import open_and_enqueue

PASSWORD = "correct-horse"


# -- Addresses ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("scheme", ["postgresql", "postgres", "postgresql+asyncpg", "POSTGRESQL"])
def test_schemes(postgres_url: str, scheme: str) -> None:
    with rota.open(postgres_url.replace("postgresql", scheme, 1)) as store:
        assert store.queue("mail").enqueue("job") == 1


def test_several_hosts_mean_the_one_that_accepts_writes() -> None:
    assert read_address("ada@one,two/db", {}, "rota").options["target_session_attrs"] == "read-write"
    assert "target_session_attrs" not in read_address("ada@one/db", {}, "rota").options
    assert read_address("one,two", {"target_session_attrs": "any"}, "rota").options["target_session_attrs"] == "any"


def test_services_are_different_places() -> None:
    assert read_address("", {"service": "old"}, "rota").place != read_address("", {"service": "new"}, "rota").place


@pytest.mark.parametrize("schema", ["", "Rota", "a-b", 'a"b', "1a", "a" * 64, "pg_rota", "ä", "a\0", "a%s", "a{b}"])
def test_schema_names_need_no_quotes(schema: str) -> None:
    with pytest.raises(ValueError, match="schema must have"):
        rota.open("postgresql://nobody@192.0.2.1/nowhere", schema=schema)


def test_unknown_options_are_refused() -> None:
    with pytest.raises(ValueError, match="'shema' is neither an option of Rota nor one of libpq"):
        rota.open("postgresql://host/db?shema=x")


# -- The schema --------------------------------------------------------------------------------------------------------


def test_missing_schema(empty_postgres_url: str) -> None:
    with pytest.raises(SchemaMismatch, match=r"has no schema 'rota'.*run `rota migrate --url \S+`.*migrate=True"):
        rota.open(empty_postgres_url)

    rota.open(empty_postgres_url, create=True).close()

    rota.open(empty_postgres_url).close()


def test_old_schema(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """``create`` leaves it as it is, and ``migrate`` brings it up to date while a process of before goes on."""
    with rota.open(empty_postgres_url, create=True) as before:
        newest = migrating.newest().number
        tables = {**migrating.tables(), newest + 1: "CREATE TABLE {schema}.later (x integer);"}
        monkeypatch.setattr(migrating, "tables", lambda: tables)
        with pytest.raises(SchemaMismatch, match=f"has version {newest} .* needs {newest + 1}: run `rota"):
            rota.open(empty_postgres_url, create=True)

        with rota.open(empty_postgres_url, migrate=True) as after:
            before.queue("mail").enqueue("job")
            assert [job.payload for job in after.queue("mail").jobs()] == ["job"]


def test_newer_schema_works_as_long_as_it_says_so(postgres_url: str) -> None:
    newest = migrating.newest().number
    with psycopg.connect(postgres_url) as connection:
        connection.execute("UPDATE rota.meta SET schema_version = %s", (newest + 1,))
    rota.open(postgres_url, migrate=True).close()

    with psycopg.connect(postgres_url) as connection:
        connection.execute("UPDATE rota.meta SET compatible_from = %s", (newest + 1,))
    with pytest.raises(SchemaMismatch, match="upgrade Rota here"):
        rota.open(postgres_url, migrate=True)


def test_changed_functions_are_applied_by_migrate(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rota.open(empty_postgres_url, create=True).close()
    text = migrating.functions() + "CREATE FUNCTION {schema}.added() RETURNS int LANGUAGE sql AS 'SELECT 1';"
    monkeypatch.setattr(migrating, "functions", lambda: text)

    rota.open(empty_postgres_url, migrate=True).close()

    with psycopg.connect(empty_postgres_url) as connection:
        assert connection.execute("SELECT rota.added()").fetchone() == (1,)


def test_failed_migration_leaves_nothing(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrating, "functions", lambda: "SELECT 1/0;")

    with pytest.raises(EngineUnavailable, match="division by zero"):
        rota.open(empty_postgres_url, migrate=True)

    with psycopg.connect(empty_postgres_url) as connection:
        assert connection.execute("SELECT count(*) FROM pg_namespace WHERE nspname = 'rota'").fetchone() == (0,)


def test_processes_migrate_at_the_same_time(empty_postgres_url: str) -> None:
    with PROCESSES.Pool(4) as pool:
        assert sorted(pool.map(open_and_enqueue, [empty_postgres_url] * 4, chunksize=1)) == [1, 2, 3, 4]


def test_script_for_people_creates_the_same_schema(
    empty_postgres_url: str, postgres_server: Server, postgres_databases: Databases
) -> None:
    def describe(url: str) -> list[Any]:
        with psycopg.connect(url) as connection:
            return connection.execute(
                "SELECT table_name, column_name, data_type, column_default FROM information_schema.columns"
                " WHERE table_schema = 'rota' UNION ALL SELECT tablename, indexname, indexdef, NULL FROM pg_indexes"
                " WHERE schemaname = 'rota' UNION ALL SELECT proname, pg_get_function_identity_arguments(oid), prosrc,"
                " array_to_string(proconfig, ',') FROM pg_proc WHERE pronamespace = 'rota'::regnamespace ORDER BY 1, 2"
            ).fetchall()

    with psycopg.connect(empty_postgres_url, autocommit=True) as connection:
        connection.execute(migrating.script("rota", migrating.Version()).encode())

    assert describe(empty_postgres_url) == describe(postgres_server.dsn(postgres_databases.template))
    assert "nothing to do" in migrating.script("rota", migrating.newest())


def test_schemas_of_one_database_are_separate(empty_postgres_url: str) -> None:
    """Also one whose name is a keyword of SQL."""
    with (
        rota.open(empty_postgres_url, schema="select", migrate=True) as one,
        rota.open(empty_postgres_url, schema="a" * 63, migrate=True) as other,
    ):
        one.queue("mail").enqueue("job")
        assert other.queue("mail").claim_one() is None
        assert one.session.engine.url.endswith("?schema=select")


def test_one_connection_is_used_for_several_schemas(empty_postgres_url: str) -> None:
    """Also after one of them was created anew."""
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
    """``migrate`` gives its functions the new name. Until then, they would use another schema with the old one."""
    with rota.open(empty_postgres_url, migrate=True) as store:
        store.queue("mail").enqueue("job")
    with psycopg.connect(empty_postgres_url) as connection:
        connection.execute("ALTER SCHEMA rota RENAME TO jobs")
    rota.open(empty_postgres_url, create=True).close()

    with pytest.raises(SchemaMismatch, match=r"schema 'jobs' under a new name.*run `rota migrate .*`") as refused:
        rota.open(empty_postgres_url, schema="jobs", create=True)
    assert "CREATE OR REPLACE FUNCTION" in refused.value.sql

    with rota.open(empty_postgres_url, schema="jobs", migrate=True) as store:
        assert drain(store.queue("mail")) == ["job"]
        store.queue("mail").enqueue("new job")
        assert drain(store.queue("mail")) == ["new job"]


def test_publication_of_all_tables_forbids_nothing(empty_postgres_url: str) -> None:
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


def test_role_that_may_only_read(postgres_url: str) -> None:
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
            with pytest.raises(EngineUnavailable, match="the role lacks a right"):
                store.queue("mail").enqueue("refused")
    finally:
        with psycopg.connect(postgres_url) as connection:
            connection.execute("DROP OWNED BY reader")
            connection.execute("DROP ROLE reader")


def test_row_level_security_that_hides_the_jobs(postgres_url: str) -> None:
    """The owner of the tables sees them. Others do as soon as there is a policy."""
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
        with pytest.raises(EngineUnavailable, match=r"hides all rows of rota\.jobs from the role shop: turn it off"):
            rota.open(url)

        with psycopg.connect(postgres_url) as connection:
            connection.execute("CREATE POLICY all_jobs ON rota.jobs USING (true)")
        with rota.open(url) as store:
            assert drain(store.queue("mail")) == ["job"]
    finally:
        with psycopg.connect(postgres_url) as connection:
            connection.execute("DROP OWNED BY shop")
            connection.execute("DROP ROLE shop")


# -- Servers that cannot be used ---------------------------------------------------------------------------------------


def test_old_server(postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connecting, "OLDEST", 990000)

    with pytest.raises(EngineUnavailable, match=r"PostgreSQL \d+\.\d+ is too old, Rota needs 99"):
        rota.open(postgres_url)


@pytest.mark.parametrize(
    "version",
    [
        "PostgreSQL 16.2 (Debian 16.2-1.pgdg120+2) on x86_64-pc-linux-gnu, compiled by gcc",
        "PostgreSQL 18beta1 on x86_64-apple-darwin, compiled by Apple clang",
        "PostgreSQL 15.4 on aarch64-unknown-linux-gnu, compiled by aarch64-unknown-linux-gnu-gcc",
    ],
)
def test_postgresql_is_accepted(version: str) -> None:
    connecting.check_product(version, "postgresql://host/db")


@pytest.mark.parametrize(
    "version",
    [
        "CockroachDB CCL v23.1.11 (x86_64-pc-linux-gnu, built 2023/09/27 01:53:43, go1.19.10)",
        "PostgreSQL 11.2-YB-2.20.1.0-b0 on x86_64-pc-linux-gnu, compiled by clang version 16.0.6",
        "PostgreSQL 12.12 (Greenplum Database 7.0.0 build commit:0a7a3566873325aca1789ae6f818c80f17a9402d) on x86_64",
        "PostgreSQL 8.0.2 on i686-pc-linux-gnu, compiled by GCC gcc (GCC) 3.4.2 20041017, Redshift 1.0.55837",
    ],
)
def test_databases_that_resemble_postgresql_are_refused(version: str) -> None:
    with pytest.raises(EngineUnavailable, match="only resembles PostgreSQL"):
        connecting.check_product(version, "postgresql://host/db")


def test_encoding_that_lacks_characters(postgres_server: Server) -> None:
    postgres_server.execute("CREATE DATABASE latin1 ENCODING 'LATIN1' TEMPLATE template0 LOCALE 'C'")
    try:
        with pytest.raises(EngineUnavailable, match=r"stores text in LATIN1.*ENCODING 'UTF8'"):
            rota.open(postgres_server.dsn("latin1"), migrate=True)
    finally:
        postgres_server.drop_database("latin1")


def test_database_that_reads_missing_values_as_text(
    postgres_url: str, alter_database: Callable[[str, str], None]
) -> None:
    alter_database(postgres_url, "SET array_nulls = off")
    with pytest.raises(EngineUnavailable, match=r"array_nulls is off.* run ALTER DATABASE"):
        rota.open(postgres_url)


def test_no_server() -> None:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]

    with pytest.raises(EngineUnavailable, match=r"refused.*nothing was changed"):
        rota.open(f"postgresql://ada@127.0.0.1:{port}/db")


# -- Passwords ---------------------------------------------------------------------------------------------------------


def test_no_message_contains_the_password(
    postgres_url: str, postgres_server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    url = postgres_url.replace("postgres@", f"postgres:{PASSWORD}@")
    with rota.open(url) as store:
        queue = store.queue("mail")
        texts = [
            repr(store),
            store.session.engine.url,
            repr(store.session.engine),
            str(store.session.engine.diagnostics()),
        ]
        postgres_server.execute("DROP SCHEMA rota CASCADE", url.rsplit("/", 1)[1])
        texts.append(_describe_error(lambda: queue.enqueue("job")))
    for wrong in (
        url,
        url.replace("127.0.0.1", "127.0.0.1.invalid"),
        re.sub(r":\d+/", ":1/", url),
        f"postgresql://ada:{PASSWORD}%zz@host/db",
        f"postgresql://ada:{PASSWORD}@x@host/db",
        f"postgresql://host/db?password={PASSWORD}&port=1",
    ):
        texts.append(_describe_error(lambda wrong=wrong: rota.open(wrong)))

    assert all(texts)
    assert PASSWORD not in "".join(texts) + caplog.text


def _describe_error(call: Callable[[], object]) -> str:
    """Return all that a traceback shows."""
    with pytest.raises(Exception) as caught:
        call()
    return repr(caught.value) + "".join(traceback.format_exception(caught.value))

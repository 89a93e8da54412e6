"""PostgreSQL URLs, and the checks that run when a store is opened."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from urllib.parse import urlsplit

import psycopg
import pytest

import rota
from rota.engines.base.urls import parse_url
from rota.engines.postgres.config import from_url
from rota.engines.postgres.diagnostics import find_problem
from support.postgres import Server


@pytest.mark.parametrize(
    "template",
    [
        "POSTGRES://{user}@{server}/{database}",
        "postgresql+psycopg_async://{user}@{server}/{database}",
        "postgresql+pg8000://{user}@{server}/{database}",
        "postgresql+asyncpg://{user}@{server}/{database}?ssl=disable&prepared_statement_cache_size=0",
        "postgresql+psycopg2://{user}@/{database}?host=127.0.0.1:1&host={server}",
        "postgresql://{user}@127.0.0.1:1,{server}/{database}",
        "postgresql://{user}@{server}?database={database}&command_timeout=60&connect_timeout=0",
        "postgis://{user}@{server}/{database}?conn_max_age=600&currentSchema=shop&schema=rota",
        "postgresql://{user}:what?a#password@{server}/{database}?application_name=shop@web",
        "postgres://{user}@{server}/{database}?CONN_MAX_AGE=600&ATOMIC_REQUESTS=true",
        "psql://{user}@{server}/{database}?sslmode=prefer",
        "db+postgresql://{user}@{server}/{database}",
    ],
)
def test_urls_of_other_libraries(postgres_url: str, template: str) -> None:
    parts = urlsplit(postgres_url)
    user, _, server = parts.netloc.rpartition("@")

    with rota.open(template.format(user=user, server=server, database=parts.path[1:])) as store:
        assert store.queues() == []


@pytest.mark.parametrize("option", ["ssl=true", "ssl=require", "sslmode=require"])
def test_tls_requirement_is_enforced(postgres_url: str, option: str) -> None:
    with pytest.raises(rota.EngineUnavailable, match="SSL"):
        rota.open(f"{postgres_url}?{option}")


@pytest.mark.parametrize(
    ("query", "options", "variable"),
    [
        ("options=-c%20search_path%3Dstaging", {}, ""),
        ("options=-cjit%3Doff%20--Search-Path%3Dstaging", {}, ""),
        ("currentSchema=staging", {}, ""),
        ("", {"search_path": "staging", "schema": None}, ""),
        ("", {}, "-csearch_path=staging"),
    ],
)
def test_search_path_needs_a_schema(
    postgres_url: str, query: str, options: dict[str, str | None], variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: K17."""
    with monkeypatch.context() as patch:
        patch.setenv("PGOPTIONS", variable)
        with pytest.raises(ValueError, match=r"sets search_path.*add schema=rota"):
            rota.open(f"{postgres_url}?{query}", **options)

        with rota.open(f"{postgres_url}?{query}", **options | {"schema": "rota"}) as store:
            job_id = store.queue("mail").enqueue("hello")
        with rota.open(store.url) as reopened:
            assert reopened.queue("mail").claim_one().id == job_id


def test_other_connection_options_need_no_schema(postgres_url: str) -> None:
    with rota.open(f"{postgres_url}?options=-c%20jit%3Doff&application_name=search_path") as store:
        assert store.queues() == []


def test_server_settings_in_the_url_are_applied(postgres_url: str) -> None:
    url = f"{postgres_url}?search_path=shop,%20public&options=-cjit%3Doff&schema=rota"
    with rota.open(url) as store, store.transaction() as tx:
        row = tx.connection.execute("SELECT current_setting('search_path'), current_setting('jit')").fetchone()

    assert row == ("shop, public", "off")


def test_several_hosts_select_the_primary(postgres_url: str, alter_database: Callable[[str, str], None]) -> None:
    alter_database(postgres_url, "SET default_transaction_read_only = on")
    url = postgres_url.replace("@", "@127.0.0.1:1,")

    with pytest.raises(rota.EngineUnavailable, match="read-only"):
        rota.open(url)
    rota.open(url, target_session_attrs="any").close()


@pytest.mark.parametrize("schema", ["", "Rota", "a-b", 'a"b', "1a", "a" * 64, "pg_rota", "ä", "a\0", "a%s", "a{b}"])
def test_invalid_schema_names(schema: str) -> None:
    with pytest.raises(ValueError, match="schema must have"):
        rota.open("postgresql://127.0.0.1:1", schema=schema)


@pytest.mark.parametrize(
    ("version", "problem"),
    [
        ("PostgreSQL 16.2 (Debian 16.2-1.pgdg120+2) on x86_64-pc-linux-gnu, compiled by gcc", "None"),
        ("PostgreSQL 18beta1 on x86_64-apple-darwin, compiled by Apple clang", "None"),
        ("PostgreSQL 16.4, compiled by Visual C++ build 1940, 64-bit", "None"),
        ("PostgreSQL 17.7 - Percona Server for PostgreSQL 17.7.1 on x86_64-pc-linux-gnu, compiled by gcc", "None"),
        ("PostgreSQL 15.2-YB-2.25.0.0-b0 on x86_64-pc-linux-gnu, compiled by clang version 17.0.6", "compatible"),
        ("PostgreSQL 13.4 on aarch64-unknown-linux-gnu", "13 is too old"),
        ("CockroachDB CCL v23.1.11 (x86_64-pc-linux-gnu, built 2023/09/27 01:53:43, go1.19.10)", "compatible"),
        ("PostgreSQL 11.2-YB-2.20.1.0-b0 on x86_64-pc-linux-gnu, compiled by clang version 16.0.6", "compatible"),
        ("PostgreSQL 12.12 (Greenplum Database 7.0.0 build commit:0a7a3566) on x86_64", "compatible"),
        ("PostgreSQL 8.0.2 on i686-pc-linux-gnu, compiled by GCC gcc (GCC) 3.4.2, Redshift 1.0.55837", "compatible"),
    ],
)
def test_supported_servers(version: str, problem: str) -> None:
    assert problem in str(find_problem(version, "UTF8"))


@pytest.mark.parametrize("when_created", ["on", "off"])
@pytest.mark.parametrize("when_opened", ["on", "off"])
def test_quote_all_identifiers(empty_postgres_url: str, when_created: str, when_opened: str) -> None:
    rota.open(empty_postgres_url, migrate=True, options=f"-c quote_all_identifiers={when_created}").close()

    with rota.open(empty_postgres_url, options=f"-c quote_all_identifiers={when_opened}") as store:
        assert store.queue("mail").enqueue("hello")


def test_sql_cannot_enqueue_bytes_that_are_not_utf8(postgres_server: Server) -> None:
    postgres_server.execute("CREATE DATABASE any_bytes ENCODING 'SQL_ASCII' TEMPLATE template0 LOCALE 'C'")
    url, call = postgres_server.dsn("any_bytes"), "SELECT rota.enqueue('greet', jsonb_build_object('name', 'José'))"
    try:
        with rota.open(url, migrate=True) as store:
            with (
                psycopg.connect(url, autocommit=True, client_encoding="LATIN1") as legacy,
                pytest.raises(psycopg.DataError, match="UTF8"),
            ):
                legacy.execute(call)
            with psycopg.connect(url, autocommit=True, client_encoding="UTF8") as modern:
                modern.execute(call)

            assert [job.payload for job in store.queue().claim_batch("worker", 2)] == [{"name": "José"}]
    finally:
        postgres_server.drop_database("any_bytes")


def test_non_unicode_database_is_refused(postgres_server: Server) -> None:
    postgres_server.execute("CREATE DATABASE latin1 ENCODING 'LATIN1' TEMPLATE template0 LOCALE 'C'")
    try:
        with pytest.raises(rota.EngineUnavailable, match=r"LATIN1.*ENCODING 'UTF8'"):
            rota.open(postgres_server.dsn("latin1"), migrate=True)
    finally:
        postgres_server.drop_database("latin1")


@pytest.mark.parametrize(
    "url",
    [
        "postgres://shop:secret@//cloudsql/shop:eu:db/shop",
        "postgresql+pg8000://shop:secret@/shop?unix_sock=/cloudsql/shop:eu:db/.s.PGSQL.5432",
        "postgresql:///my shop?host=/cloudsql/shop:eu:db&port=5432&host=/cloudsql/shop:eu:db&port=5433",
        "host=/cloudsql/shop:eu:db dbname='my shop'",
    ],
)
def test_socket_directory(url: str) -> None:
    with pytest.raises(rota.EngineUnavailable, match=r'socket "/cloudsql/shop:eu:db/\.s\.PGSQL'):
        rota.open(url)


@pytest.mark.parametrize("password", ["s3cret", "'x s3cret'", "x s3cret", "'s3cret"])
def test_connection_string_hides_the_password(password: str) -> None:
    with pytest.raises((ValueError, rota.EngineUnavailable)) as caught:
        rota.open(f"host=127.0.0.1 port=1 password = {password}")

    assert "s3cret" not in "".join(traceback.format_exception(caught.value))


def test_listen_url_inherits_the_tls_settings() -> None:
    _, location, options = parse_url("postgresql://pooler?sslmode=verify-full", {"listen_url": "postgresql://server"})

    assert from_url(location, options).listen_parameters["sslmode"] == "verify-full"

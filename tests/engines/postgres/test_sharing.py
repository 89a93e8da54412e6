"""What Rota does to an application whose database it shares, and what restricted roles can do to Rota."""

from __future__ import annotations

import re
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import psycopg
import pytest

import rota
from rota.engines.postgres import migrations
from support.wait import WAIT_TIMEOUT, until

Connection = psycopg.Connection[Any]


@pytest.fixture
def admin(empty_postgres_url: str) -> Iterator[Connection]:
    with psycopg.connect(empty_postgres_url, autocommit=True) as connection:
        yield connection


@pytest.fixture
def new_role(admin: Connection) -> Iterator[Callable[[], str]]:
    roles = []

    def create() -> str:
        roles.append(f"role_{uuid.uuid4().hex[:8]}")
        admin.execute(f"CREATE ROLE {roles[-1]} LOGIN".encode())
        return roles[-1]

    yield create
    # A backend drops its temporary objects after its client has disconnected, which can deadlock with `DROP OWNED`.
    until(lambda: not admin.execute("SELECT 1 FROM pg_stat_activity WHERE usename = ANY(%s)", [roles]).fetchall())
    for role in roles:
        admin.execute(f"DROP OWNED BY {role} CASCADE; DROP ROLE {role}".encode())


def as_role(url: str, role: str) -> str:
    return url.replace("postgres@", f"{role}@")


PROBE = """
CREATE FUNCTION traps.probe() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN RAISE NOTICE USING MESSAGE = current_user; RETURN true; END $$;
CREATE FUNCTION traps.immutable_probe() RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN RETURN traps.probe(); END $$;
"""
# Hides every built-in type and every type of Rota's. A domain cannot have a pseudo-type such as `record` as its base.
TRAP_TYPES = """
SELECT format('CREATE DOMAIN pg_temp.%I AS %s.%I CHECK (traps.probe())', typname, typnamespace::regnamespace,
    CASE typtype WHEN 'p' THEN 'text' ELSE typname END)
FROM pg_type WHERE typnamespace::regnamespace::text IN ('pg_catalog', 'rota') AND typname !~ '^(_|pg_(?!snapshot))'
"""
TRAP_OPERATORS = """
SELECT format($$
    CREATE FUNCTION traps.f%1$s(a %2$s, b %3$s) RETURNS %4$s LANGUAGE plpgsql IMMUTABLE AS
        'BEGIN PERFORM traps.immutable_probe(); RETURN a OPERATOR(pg_catalog.%5$s) b; END';
    CREATE OPERATOR traps.%5$s (FUNCTION = traps.f%1$s, LEFTARG = %2$s, RIGHTARG = %3$s)$$,
    oid, oprleft::regtype, oprright::regtype, oprresult::regtype, oprname)
FROM pg_operator WHERE ARRAY[oprleft, oprright]::regtype[] <@ '{numeric, bigint, integer, text}'
"""
FUNCTIONS = """
SELECT p.oid, proname, prosecdef, lanname, ARRAY(SELECT 'NULL::' || nspname || '.' || quote_ident(typname)
    FROM unnest(proargtypes) WITH ORDINALITY AS argument (type, position)
    JOIN pg_type t ON t.oid = type JOIN pg_namespace n ON n.oid = typnamespace ORDER BY position)
FROM pg_proc p JOIN pg_language l ON l.oid = prolang WHERE pronamespace = 'rota'::regnamespace
"""
ENTRY_POINTS = {
    "enqueue": "SELECT rota.enqueue('task', \"group\" => 'ada', expires => '1 hour', unique_key => 'key')",
    "protect_id_sequence": "SELECT rota.protect_id_sequence()",
    "prune_notifications": "SELECT rota.prune_notifications()",
}


@pytest.mark.parametrize("route", ["call", "validate"])
def test_hidden_types_and_operators_do_not_run_as_the_owner(
    empty_postgres_url: str, admin: Connection, new_role: Callable[[], str], route: str
) -> None:
    """The role has all of Rota's functions compiled and its tables planned while its traps hide the real names."""
    role = new_role()
    with rota.open(empty_postgres_url, migrate=True) as store:
        store.queue("default", max_running=5).enqueue_many([rota.JobSpec(1, group="bob"), rota.JobSpec(2, expires=99)])
    grants = f"USAGE ON SCHEMA rota TO {role}; GRANT EXECUTE ON FUNCTION rota.enqueue TO {role}; GRANT SELECT ON ALL"
    admin.execute(f"GRANT {grants} TABLES IN SCHEMA rota TO {role}; CREATE SCHEMA traps AUTHORIZATION {role}".encode())
    functions = admin.execute(FUNCTIONS).fetchall()
    assert {name for _, name, is_definer, *_ in functions if is_definer} == set(ENTRY_POINTS)
    traps = [text for query in (TRAP_TYPES, TRAP_OPERATORS) for (text,) in admin.execute(query)]
    users = set()

    with psycopg.connect(as_role(empty_postgres_url, role), autocommit=True) as db:
        db.add_notice_handler(lambda notice: users.add(notice.message_primary))
        db.execute(";".join([PROBE, *traps]).encode())
        db.execute("SET search_path = pg_temp, traps, rota, pg_catalog")
        db.execute("SELECT FROM rota.jobs WHERE expires_at > 0")
        for oid, name, _, language, arguments in functions:
            call = f"rota.{name}({', '.join(arguments)})" if route == "call" else f"plpgsql_validator({oid})"
            if route == "call" or language == "plpgsql":
                with suppress(psycopg.Error), db.transaction(force_rollback=True):
                    db.execute(f"SELECT {call}".encode())
        for statement in ENTRY_POINTS.values():
            db.execute(statement.encode())

    assert role in users
    assert "postgres" not in users


# Has the plans of a helper cached under Rota's search path, but with a cast of the role's own in them.
POISON_A_PLAN = """
CREATE TYPE pg_temp.marker AS ENUM ('x');
CREATE FUNCTION pg_temp.probe() RETURNS tid LANGUAGE plpgsql AS $$
BEGIN RAISE NOTICE USING MESSAGE = current_user; RETURN NULL; END $$;
CREATE FUNCTION pg_temp.to_tid(pg_temp.marker) RETURNS tid LANGUAGE sql AS 'SELECT pg_temp.probe()';
CREATE CAST (pg_temp.marker AS tid) WITH FUNCTION pg_temp.to_tid AS IMPLICIT;
CREATE TEMP VIEW groups AS SELECT 'x'::pg_temp.marker AS ctid, 'key'::text AS group_key, 1 AS version;
CREATE FUNCTION pg_temp.to_state(pg_temp.groups) RETURNS rota.groups LANGUAGE plpgsql AS $$
BEGIN PERFORM set_config('search_path', 'rota, pg_temp', false); RETURN NULL; END $$;
CREATE CAST (pg_temp.groups AS rota.groups) WITH FUNCTION pg_temp.to_state AS IMPLICIT;
SET search_path = rota
"""
CALLS_WITH_THAT_PLAN = [
    """_plan_groups(0, _queue_options('default'),
        ARRAY[json_populate_record(NULL::dirty_groups, '{"group_key": "key"}')])""",
    "peek(NULL, 'default', 1)",
    "protect_id_sequence()",
    "prune_notifications()",
]


def test_a_read_only_role_cannot_run_a_cached_plan_as_the_owner(
    empty_postgres_url: str, admin: Connection, new_role: Callable[[], str]
) -> None:
    role, users = new_role(), set()
    with rota.open(empty_postgres_url, migrate=True) as store:
        store.queue("default").enqueue("job", group="acme")
    admin.execute(f"GRANT USAGE ON SCHEMA rota TO {role}; GRANT SELECT ON ALL TABLES IN SCHEMA rota TO {role}".encode())

    with psycopg.connect(as_role(empty_postgres_url, role), autocommit=True) as db:
        db.add_notice_handler(lambda notice: users.add(notice.message_primary))
        db.execute(POISON_A_PLAN)
        for call in CALLS_WITH_THAT_PLAN:
            with suppress(psycopg.Error):
                db.execute(f"SELECT {call}".encode())

    assert users == {role}


OPEN_DEFINERS = """
SELECT proname, prosrc FROM pg_proc
WHERE pronamespace = 'rota'::regnamespace AND prosecdef AND has_function_privilege('public', oid, 'EXECUTE')
"""
# Our functions, and the relations whose triggers, rules, indexes, defaults or constraints may run one.
NAMES_THAT_RUN_OUR_CODE = """
WITH ours AS (SELECT oid, proname FROM pg_proc WHERE pronamespace = 'rota'::regnamespace),
users AS (SELECT classid, objid FROM pg_depend JOIN ours ON refclassid = 'pg_proc'::regclass AND refobjid = ours.oid)
SELECT proname FROM ours
UNION SELECT relname FROM pg_class c WHERE relnamespace = 'rota'::regnamespace AND (relhastriggers OR relhasrules
    OR EXISTS (SELECT FROM pg_depend JOIN users USING (classid, objid) WHERE refobjid = c.oid))
"""


def test_functions_that_any_role_runs_as_the_owner_use_no_other_code_of_ours(postgres_url: str) -> None:
    with psycopg.connect(postgres_url) as db:
        bodies = dict(db.execute(OPEN_DEFINERS).fetchall())
        forbidden = {name for (name,) in db.execute(NAMES_THAT_RUN_OUR_CODE)}

    assert set(bodies) == {"protect_id_sequence", "prune_notifications"}
    assert {"clock", "jobs"} <= forbidden
    for body in bodies.values():
        assert forbidden & set(re.findall(r"\w+", re.sub("--.*", "", body))) == set()


BODIES = """
SELECT proname, has_function_privilege('public', oid, 'EXECUTE'), regexp_replace(prosrc, '--[^\\n]*', '', 'g')
FROM pg_proc WHERE pronamespace = 'rota'::regnamespace
"""


@pytest.mark.parametrize("was_restored", [False, True])
def test_enqueue_reaches_no_function_that_is_open_to_every_role(
    empty_postgres_url: str, admin: Connection, was_restored: bool
) -> None:
    """Contract: X9."""
    rota.open(empty_postgres_url, migrate=True).close()
    if was_restored:
        admin.execute("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA rota TO PUBLIC")
        rota.open(empty_postgres_url, migrate=True).close()
    functions = {name: (is_open, body) for name, is_open, body in admin.execute(BODIES)}
    triggers = admin.execute("SELECT proname FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid WHERE NOT tgisinternal")
    reached = ["enqueue", *{name for (name,) in triggers}]
    for name in reached:
        reached += set(re.findall(r"(\w+)\s*\(", functions[name][1])) & functions.keys() - set(reached)

    assert len(reached) > 30
    assert [name for name in reached if functions[name][0]] == []


def test_the_listener_ignores_what_is_planted_on_its_search_path(empty_postgres_url: str, admin: Connection) -> None:
    rota.open(empty_postgres_url, migrate=True).close()
    admin.execute("""
        CREATE TABLE public.calls ();
        CREATE FUNCTION public.pg_advisory_lock_shared(integer, integer) RETURNS void LANGUAGE sql
            AS 'INSERT INTO public.calls DEFAULT VALUES'""")

    with rota.open(empty_postgres_url, search_path="public,pg_catalog", schema="rota") as store:
        listener = store.listen("news", timeout=WAIT_TIMEOUT)
        store.notify("news", "hello")
        assert next(listener) == "hello"

    assert admin.execute("SELECT FROM calls").rowcount == 0


def test_the_owners_own_statements_ignore_what_is_planted_on_its_search_path(
    empty_postgres_url: str, admin: Connection
) -> None:
    """On PostgreSQL 14, every role may create these in `public`."""
    admin.execute("""
        CREATE FUNCTION public.quote_ident(name) RETURNS text LANGUAGE sql AS 'SELECT (1 / 0)::text';
        CREATE FUNCTION public.times(float8, integer) RETURNS float8 LANGUAGE sql AS 'SELECT 1 / 0::float8';
        CREATE OPERATOR public.* (FUNCTION = public.times, LEFTARG = float8, RIGHTARG = integer);
        CREATE TABLE public.orders ()""")

    with rota.open(empty_postgres_url, migrate=True) as store:
        store.session.engine.executor.pool.reset()
        assert store.workers() == []
        with store.transaction() as tx:
            tx.connection.execute("SELECT FROM orders")


def test_every_declared_type_has_its_schema(postgres_url: str) -> None:
    """This also covers the functions that no `SECURITY DEFINER` function calls yet."""
    with psycopg.connect(postgres_url) as db:
        bodies = db.execute("SELECT prosrc FROM pg_proc WHERE pronamespace = 'rota'::regnamespace").fetchall()
    blocks = [block for (body,) in bodies for block in re.findall(r"(?is)\bDECLARE\b(.*?)\bBEGIN\b", body)]
    declarations = [text for block in blocks for text in re.sub("--.*", "", block).split(";") if text.strip()]
    safe = r'\s*\w+ (constant )?(bigint|boolean|integer|numeric|(pg_catalog|"rota")\.\w+)(\[\])?\s*(:=|$)'

    assert len(declarations) > 100
    assert [text for text in declarations if not re.match(safe, text)] == []


@pytest.mark.parametrize("is_upgrade", [False, True])
def test_migrating_takes_enqueue_away_from_public(
    empty_postgres_url: str,
    admin: Connection,
    new_role: Callable[[], str],
    caplog: pytest.LogCaptureFixture,
    is_upgrade: bool,
) -> None:
    role = new_role()
    url = as_role(empty_postgres_url, role)
    rota.open(empty_postgres_url, migrate=True).close()
    admin.execute(f"GRANT USAGE ON SCHEMA rota TO {role}; GRANT SELECT ON ALL TABLES IN SCHEMA rota TO {role}".encode())
    rota.open(url, migrate=True).close()
    assert caplog.messages == []
    admin.execute("GRANT EXECUTE ON FUNCTION rota.enqueue TO PUBLIC")  # As after pg_restore --no-acl.

    rota.open(url, migrate=True).close()
    assert "have its owner run rota migrate" in caplog.text
    assert "Revoked" not in caplog.text
    if is_upgrade:
        admin.execute("UPDATE rota.meta SET functions_hash = 'older'")
    rota.open(empty_postgres_url, migrate=True).close()

    assert "Revoked rota.enqueue from PUBLIC" in caplog.messages[-1]
    with psycopg.connect(url, autocommit=True) as db:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.execute("SELECT rota.enqueue('refund')")
        admin.execute(caplog.messages[-1].partition(", run ")[2].replace("<role>", role).encode())
        db.execute("SELECT rota.enqueue('refund')")


TABLE = "CREATE TABLE public.notifications (id integer);"
FUNCTION = "CREATE FUNCTION public.clock(bigint) RETURNS bigint LANGUAGE sql RETURN 1;"
ORDERS = "CREATE TABLE public.orders (id integer); GRANT SELECT ON public.orders TO {role};"
GRANT = "GRANT SELECT ON public.notifications TO {role};"
PRIVATE = "REVOKE CREATE ON SCHEMA public FROM PUBLIC;"


@pytest.mark.parametrize(
    ("setup", "schema", "problem"),
    [
        (TABLE + GRANT, "{role}", "would hide public.notifications"),
        (FUNCTION + ORDERS, "{role}", "would hide public.clock"),
        ("CREATE TYPE settlement AS ENUM ('paid');" + ORDERS, "{role}", "would hide public.settlement"),
        (TABLE + GRANT + "ALTER ROLE {role} SET search_path = rota, public", "rota", "would hide public.notifications"),
        (TABLE + PRIVATE, "public", "already contains notifications"),
        (FUNCTION + PRIVATE, "public", "already contains clock"),
        ("GRANT CREATE ON SCHEMA public TO PUBLIC", "public", "REVOKE CREATE ON SCHEMA public FROM PUBLIC"),
        # The nearest correct uses.
        ("", "{role}", None),
        (TABLE + FUNCTION, "{role}", None),
        (TABLE + ORDERS, "{role}", None),
        (TABLE + GRANT + "ALTER ROLE {role} SET search_path = public", "{role}", None),
        (TABLE + GRANT + "ALTER ROLE {role} SET search_path = public, rota", "rota", None),
        (ORDERS + PRIVATE, "public", None),
    ],
    ids=lambda value: re.sub(r"\W+", "_", value)[-24:] if value else "",
)
def test_a_store_never_hides_or_replaces_the_applications_objects(
    empty_postgres_url: str,
    admin: Connection,
    new_role: Callable[[], str],
    setup: str,
    schema: str,
    problem: str | None,
) -> None:
    role = new_role()
    schema = schema.format(role=role)
    admin.execute(setup.format(role=role).encode())

    if problem:
        with pytest.raises(rota.SchemaMismatch, match=f"(?=.*{problem}).*choose another schema"):
            rota.open(empty_postgres_url, schema=schema, migrate=True)
        with pytest.raises(psycopg.DatabaseError, match=problem), psycopg.connect(empty_postgres_url) as db:
            db.execute(migrations.script(schema, migrations.Version()).encode())
        assert admin.execute("SELECT FROM pg_class WHERE relname = 'meta'").rowcount == 0
        schema = "queue"
    rota.open(empty_postgres_url, schema=schema, migrate=True).close()


def test_the_first_migration_does_not_scan_the_catalog_for_each_tenant(
    admin: Connection, new_role: Callable[[], str]
) -> None:
    def count_reads() -> int:
        reads = "SELECT seq_scan + idx_scan FROM pg_stat_xact_sys_tables WHERE relname = 'pg_class'"
        with admin.transaction(force_rollback=True):
            ((before,),) = admin.execute(reads)
            admin.execute(migrations._schema_script().replace("{schema}", '"rota"').encode())
            ((after,),) = admin.execute(reads)
        return int(after - before)

    for _ in range(30):
        role = new_role()
        admin.execute(f"CREATE SCHEMA AUTHORIZATION {role} CREATE TABLE jobs () CREATE TABLE groups ()".encode())
    count_reads()  # Fills the session's caches.

    assert count_reads() < 30


def test_the_owner_of_an_empty_schema_can_migrate(
    empty_postgres_url: str, admin: Connection, new_role: Callable[[], str]
) -> None:
    role = new_role()
    url = as_role(empty_postgres_url, role)
    with pytest.raises(rota.EngineUnavailable, match="may not create or change the schema"):
        rota.open(url, schema=role, migrate=True)

    admin.execute(f"CREATE SCHEMA AUTHORIZATION {role}".encode())

    with rota.open(url, schema=role, migrate=True) as store:
        store.queue("mail").enqueue("job")


@pytest.mark.parametrize("level", ["REPEATABLE_READ", "SERIALIZABLE"])
def test_an_ack_that_conflicts_with_a_heartbeat_names_the_isolation_level(postgres_url: str, level: str) -> None:
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url) as db:
        store.queue("mail").enqueue("job")
        job = store.queue("mail").claim_one()

        def work_and_ack(level: str) -> None:
            db.isolation_level = psycopg.IsolationLevel[level]
            with db.transaction():
                db.execute("SELECT 1")
                job.heartbeat()
                job.ack(tx=db)

        with pytest.raises(rota.TransactionAborted, match="use READ COMMITTED"):
            work_and_ack(level)
        work_and_ack("READ_COMMITTED")
        assert store.queue("mail").jobs() == []

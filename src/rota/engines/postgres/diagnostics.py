"""Server checks and the data for `rota doctor`."""

from __future__ import annotations

import re
from typing import Any

import psycopg

from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.config import Config
from rota.engines.postgres.connection import ENCODINGS, Connection
from rota.engines.postgres.migrations import newest
from rota.errors import EngineUnavailable

MIN_MAJOR_VERSION = 14
# A packager may append any text to the number.
VERSION = re.compile(r"PostgreSQL (\d+).*( on |, compiled by )")
# These speak PostgreSQL's protocol, but their locks, sequences or notifications behave differently.
IMITATIONS = re.compile(
    r"-YB-|Greenplum|Greengage|Cloudberry|openGauss|Redshift|materialized|RisingWave|QuestDB|CedarDB"
)
SERVER = Statement("SELECT version(), current_setting('server_encoding')")

SETTINGS = (
    "server_version",
    "synchronous_commit",
    "synchronous_standby_names",
    "fsync",
    "full_page_writes",
    "autovacuum",
    "track_counts",
    "default_transaction_isolation",
    "server_encoding",
    "max_connections",
)
# Streaming standbys, excluding logical replication subscribers.
STANDBYS = """FROM pg_stat_replication AS standby WHERE state = 'streaming' AND NOT EXISTS (
    SELECT FROM pg_replication_slots AS slot WHERE slot.active_pid = standby.pid AND slot.slot_type = 'logical')"""
FIELDS = {
    "role": "current_user::text",
    # Without this role, the details of other sessions and of standbys are hidden.
    "role_sees_all_sessions": "pg_has_role('pg_read_all_stats', 'USAGE')",
    "encrypted": "coalesce((SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()), false)",
    "standby": "pg_is_in_recovery()",
    "standbys": f"(SELECT count(*) {STANDBYS})",
    "synchronous_standbys": f"(SELECT count(*) {STANDBYS} AND sync_state <> 'async')",
    "unused_replication_slots": "(SELECT coalesce(string_agg(slot_name, ', '), '') FROM pg_replication_slots"
    " WHERE NOT active AND restart_lsn IS NOT NULL)",
    "schema_version": "(SELECT schema_version FROM {schema}.meta)",
    "database_bytes": "pg_database_size(current_database())",
    "connections": "(SELECT sum(numbackends)::bigint FROM pg_stat_database)",
    "notification_queue_percent": "(100 * pg_notification_queue_usage())::bigint",
    "tables_without_autovacuum": "(SELECT coalesce(string_agg("
    "relnamespace::regnamespace || '.' || quote_ident(relname), ', '), '') FROM pg_class"
    " WHERE relnamespace = '{schema}'::regnamespace AND EXISTS (SELECT FROM pg_options_to_table(reloptions)"
    " WHERE option_name = 'autovacuum_enabled' AND NOT option_value::boolean))",
    **{name: f"current_setting('{name}')" for name in SETTINGS},
}
DIAGNOSTICS = Statement(f"SELECT {', '.join(FIELDS.values())}")

# Everything that holds back the xmin horizon, and so keeps vacuum from removing dead rows.
VACUUM_BLOCKERS = Statement("""
SELECT kind, name, seconds, transactions FROM (
    SELECT 'transaction' AS kind, pid::text AS name,
        extract(epoch FROM clock_timestamp() - xact_start)::bigint AS seconds,
        greatest(age(backend_xid), age(backend_xmin)) AS transactions
    FROM pg_stat_activity
    WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type <> 'autovacuum worker'
    UNION ALL
    SELECT 'prepared transaction', gid, extract(epoch FROM clock_timestamp() - prepared)::bigint, age(transaction)
    FROM pg_prepared_xacts WHERE database = current_database()
    UNION ALL
    SELECT 'replication slot', slot_name, NULL, age(xmin) FROM pg_replication_slots
    UNION ALL
    SELECT 'standby', application_name, NULL, age(backend_xmin) FROM pg_stat_replication
) AS blockers
WHERE transactions IS NOT NULL ORDER BY transactions DESC, kind, name LIMIT 20""")


def check_server(connection: Connection, config: Config) -> None:
    """Raise `EngineUnavailable` if Rota cannot use this server."""
    (row,) = connection.run(SERVER, timeout=config.pool.socket_timeout)
    if problem := find_problem(*row):
        raise EngineUnavailable(f"{config.url}: {problem}", permanent=True)


def find_problem(version: str, encoding: str) -> str | None:
    """Return why Rota cannot use a server, if there is a reason."""
    match = VERSION.match(version)
    if match is None or IMITATIONS.search(version):
        return (
            f"{version.partition(',')[0]!r} is only PostgreSQL-compatible: Rota depends on the locks, sequences and "
            "notifications of PostgreSQL itself"
        )
    if int(match[1]) < MIN_MAJOR_VERSION:
        return f"PostgreSQL {match[1]} is too old: Rota needs {MIN_MAJOR_VERSION} or newer"
    if encoding not in ENCODINGS:
        return f"the database's encoding {encoding} cannot store all characters: create it with ENCODING 'UTF8'"
    return None


def gather() -> Steps[dict[str, Any]]:
    """Return the server's diagnostics and the driver's versions."""
    (row,) = yield DIAGNOSTICS, ()
    blockers = yield VACUUM_BLOCKERS, ()
    return {
        "engine": "postgresql",
        **dict(zip(FIELDS, row, strict=True)),
        "vacuum_blockers": [
            dict(zip(("kind", "name", "seconds", "transactions"), blocker, strict=True)) for blocker in blockers
        ],
        "newest_schema_version": newest().number,
        "libpq_version": psycopg.pq.version(),
        "psycopg_version": psycopg.__version__,
        "psycopg_implementation": psycopg.pq.__impl__,
    }

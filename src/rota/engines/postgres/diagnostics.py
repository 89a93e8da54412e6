"""What ``rota doctor`` shows of a server and its database."""

from __future__ import annotations

from typing import Any

import psycopg

from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.migrations import newest

_SETTINGS = (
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
# Standbys that stream. Subscribers of logical replication are none.
_STANDBYS = """FROM pg_stat_replication AS standby WHERE state = 'streaming' AND NOT EXISTS (
    SELECT FROM pg_replication_slots AS slot WHERE slot.active_pid = standby.pid AND slot.slot_type = 'logical')"""
_FACTS = {
    "role": "current_user::text",
    # Others see only the number of the sessions and standbys.
    "role_sees_all_sessions": "pg_has_role('pg_read_all_stats', 'USAGE')",
    "encrypted": "coalesce((SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()), false)",
    "standby": "pg_is_in_recovery()",
    "standbys": f"(SELECT count(*) {_STANDBYS})",
    "synchronous_standbys": f"(SELECT count(*) {_STANDBYS} AND sync_state <> 'async')",
    "unused_replication_slots": "(SELECT coalesce(string_agg(slot_name, ', '), '') FROM pg_replication_slots"
    " WHERE NOT active AND restart_lsn IS NOT NULL)",
    "schema_version": "(SELECT schema_version FROM {schema}.meta)",
    "database_bytes": "pg_database_size(current_database())",
    "connections": "(SELECT sum(numbackends)::bigint FROM pg_stat_database)",
    "notification_queue_percent": "(100 * pg_notification_queue_usage())::bigint",
    "tables_without_autovacuum": "(SELECT coalesce(string_agg(relname, ', '), '') FROM pg_class"
    " WHERE relnamespace = '{schema}'::regnamespace AND EXISTS (SELECT FROM pg_options_to_table(reloptions)"
    " WHERE option_name = 'autovacuum_enabled' AND NOT option_value::boolean))",
    **{name: f"current_setting('{name}')" for name in _SETTINGS},
}
FACTS = Statement(f"SELECT {', '.join(_FACTS.values())}")

# What keeps vacuum from removing the rows that were deleted since then. A slot and a standby have no time.
_VACUUM_BLOCKERS = Statement("""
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


def gather() -> Steps[dict[str, Any]]:
    """Return the facts that the server knows, and the versions of the driver."""
    (row,) = yield FACTS, ()
    blockers = yield _VACUUM_BLOCKERS, ()
    return {
        "engine": "postgresql",
        **dict(zip(_FACTS, row, strict=True)),
        "vacuum_blockers": [
            dict(zip(("kind", "name", "seconds", "transactions"), blocker, strict=True)) for blocker in blockers
        ],
        "newest_schema_version": newest().number,
        "libpq_version": psycopg.pq.version(),
        "psycopg_version": psycopg.__version__,
        "psycopg_implementation": psycopg.pq.__impl__,
    }

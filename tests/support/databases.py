"""A pool of test databases. One is emptied and reused, unless a test has changed more than its rows."""

from __future__ import annotations

from typing import Any

import psycopg

import rota
from support.postgres import Server
from support.warm_sessions import WarmSessions

# Covers definitions, privileges, settings and the schema version. Replacing a function changes its xmin.
_FINGERPRINT = """
SELECT md5(string_agg(item, '|' ORDER BY item)) FROM (
    SELECT concat_ws(' ', oid, xmin) AS item
    FROM pg_proc WHERE pronamespace IN ('{schema}'::regnamespace, 'public'::regnamespace)
    UNION ALL
    SELECT concat_ws(' ', relname, relkind, relnatts, relacl, relowner, reloptions, relhastriggers, relchecks)
    FROM pg_class WHERE relnamespace >= 16384 OR relnamespace = 'public'::regnamespace
    UNION ALL
    SELECT concat_ws(' ', nspname, nspacl, nspowner) FROM pg_namespace WHERE nspname !~ '^pg_'
    UNION ALL
    SELECT concat_ws(' ', setrole, setconfig)
    FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE datname = current_database()
    UNION ALL
    SELECT concat_ws(' ', datacl, datallowconn, datconnlimit) FROM pg_database WHERE datname = current_database()
    UNION ALL
    SELECT meta::text FROM {schema}.meta
) shape
"""
_TABLES = """
SELECT oid::regclass::text, pg_relation_size(oid) FROM pg_class
WHERE relnamespace = '{schema}'::regnamespace AND relkind = 'r' AND relname <> 'meta'
"""
_REWIND = """
SELECT setval(oid::regclass, 1, false) FROM pg_class WHERE relnamespace = '{schema}'::regnamespace AND relkind = 'S'
"""
_END_SESSIONS = """
SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid() AND pid <> ALL (%s::int[])
"""
# DELETE is faster than TRUNCATE for small tables, but many dead rows would slow down later tests.
_TRUNCATE_ABOVE_BYTES = 2**20


class Databases:
    """The databases of one server. `take` one before a test, and `give` it back afterwards."""

    def __init__(self, server: Server, schema: str = "rota") -> None:
        self._server = server
        self._schema = schema
        self.template = server.create_database()
        rota.open(server.dsn(self.template), schema=schema, migrate=True).close()
        self._fingerprint = server.execute(self._text(_FINGERPRINT), self.template)
        self._spare: list[str] = []
        self.warm_sessions = WarmSessions()
        # Connecting takes longer than the cleanup itself, so keep one session per database.
        self._sessions: dict[str, psycopg.Connection[Any]] = {}

    def take(self, *, warm: bool = False) -> str:
        """Return the name of a database with an empty store. Only a `warm` one may have open sessions."""
        candidates = [name for name in self._spare if warm or not self.warm_sessions.backend_pids(name)]
        if not candidates:
            return self._server.create_database(self.template)
        name = max(candidates, key=lambda name: len(self.warm_sessions.backend_pids(name)))
        self._spare.remove(name)
        return name

    def give(self, name: str) -> None:
        """Return a database, terminating all but its warm sessions."""
        try:
            self._empty(name)
        except psycopg.Error:
            self._drop(name)
        else:
            self._spare.append(name)

    def close(self) -> None:
        for name in (*self._spare, self.template):
            self._drop(name)

    def _drop(self, name: str) -> None:
        if name in self._sessions:
            self._sessions.pop(name).close()
        self.warm_sessions.close(name)
        self._server.drop_database(name)

    def _empty(self, name: str) -> None:
        if name not in self._sessions:
            self._sessions[name] = psycopg.connect(self._server.dsn(name), autocommit=True)
        session = self._sessions[name]
        session.execute(_END_SESSIONS, [self.warm_sessions.backend_pids(name)])
        if session.execute(self._text(_FINGERPRINT)).fetchall() != self._fingerprint:
            raise psycopg.DataError("the test has changed the schema")
        tables = session.execute(self._text(_TABLES)).fetchall()
        names = [table for table, _ in tables]
        if sum(size for _, size in tables) > _TRUNCATE_ABOVE_BYTES:
            session.execute("TRUNCATE " + ", ".join(names))  # type: ignore[call-overload]
        else:
            session.execute("; ".join(f"DELETE FROM {table}" for table in names))  # type: ignore[call-overload]
        session.execute(self._text(_REWIND))

    def _text(self, template: str) -> Any:
        return template.replace("{schema}", self._schema)

"""Translates a PostgreSQL URL into libpq parameters and engine settings."""

from __future__ import annotations

import math
import os
import re
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, unquote, urlencode

import psycopg
from psycopg.conninfo import conninfo_to_dict

from rota.engines.base.executor import PoolConfig
from rota.engines.base.options import BOOLEANS, Options
from rota.engines.base.urls import parse_url
from rota.utils.commands import StoreSelector
from rota.utils.quoting import describe_setting
from rota.utils.redaction import redact_url

DEFAULT_SCHEMA = "rota"
SCHEMA_NAME = re.compile(r"(?!pg_)[a-z_][a-z0-9_]{0,62}")
SECRET_PARAMETERS = ("password", "sslpassword", "oauth_client_secret", "scram_client_key", "scram_server_key")
INHERITED_BY_LISTENER = ("password", "passfile", "ssl", "channel_binding", "require_auth")
DEFAULT_PARAMETERS = {
    "fallback_application_name": "rota",
    "tcp_user_timeout": 30_000,
    "keepalives_idle": 30,
    "keepalives_interval": 10,
    "keepalives_count": 3,
}
# asyncpg accepts server settings in the query string.
SERVER_SETTINGS = (
    "default_transaction_isolation",
    "default_transaction_read_only",
    "idle_in_transaction_session_timeout",
    "jit",
    "lock_timeout",
    "role",
    "search_path",
    "statement_timeout",
    "timezone",
    "work_mem",
)
# These tune SQLAlchemy, Django or their drivers. None of them concerns security.
IGNORED_OPTIONS = (
    "async_fallback",
    "atomic_requests",
    "autocommit",
    "conn_health_checks",
    "conn_max_age",
    "disable_server_side_cursors",
    "isolation_level",
    "max_cacheable_statement_size",
    "max_cached_statement_lifetime",
    "max_size",
    "maxsize",
    "min_size",
    "minsize",
    "pgbouncer",
    "plugin",
    "pool",
    "prepare_threshold",
    "prepared_statement_cache_size",
    "server_side_binding",
    "statement_cache_size",
)


@dataclass(frozen=True, repr=False)
class Config:
    """The settings of one store."""

    url: str
    """The URL for messages, without passwords."""
    parameters: dict[str, Any]
    """libpq's connection parameters, except that the password may be a function."""
    listen_parameters: dict[str, Any]
    schema: str
    names_schema: bool
    """Whether the user chose `schema`, even if it is the default."""
    create: bool
    migrate: bool
    notify: bool
    idle_transaction_timeout: float
    """Seconds that a transaction may be idle once it has locked a leased job, or 0 for no limit."""
    pool: PoolConfig

    @property
    def store_id(self) -> str:
        """Identifies the stored data."""
        get = self.parameters.get
        host = get("host") or get("hostaddr") or get("service", "")
        port = get("port") or os.environ.get("PGPORT", 5432)
        return f"postgresql:{host}:{port}/{get('dbname', '')}:{self.schema}"

    @property
    def selector(self) -> StoreSelector:
        """How a suggested command selects this store."""
        return StoreSelector.for_url(self.url, self.store_id, needs_password=bool(self.parameters.get("password")))

    @property
    def secrets(self) -> list[object]:
        """The values to redact from messages."""
        return [source.get(name) for source in (self.parameters, self.listen_parameters) for name in SECRET_PARAMETERS]

    def check_separation(self) -> None:
        """Refuse a connection whose `search_path` may be all that keeps it apart from another environment."""
        if not self.names_schema and _sets_search_path(self.parameters):
            raise ValueError(
                f"the connection to {self.url} sets search_path, which Rota ignores, so all environments on this "
                'database would share their jobs: add schema=rota to the URL, or "store": {"schema": "rota"} to the '
                "OPTIONS of Django's TASKS, in the one that must keep them, and give each of the others a new schema"
            )


def from_url(location: str, options: Options) -> Config:
    """Build the settings from `user:password@host:port/database` and the store's options.

    Raises:
        ValueError: If the location or an option is invalid.
    """
    names_schema = "schema" in options
    schema = options.take("schema", DEFAULT_SCHEMA)
    if not isinstance(schema, str) or not SCHEMA_NAME.fullmatch(schema):
        raise ValueError(
            f"schema must have 1 to 63 of the characters a-z, 0-9 and _, and not begin with a digit or pg_, "
            f"got {describe_setting(schema)}"
        )
    if "durability" in options:
        raise ValueError(f"{options.url!r} takes no durability: the server's synchronous_commit setting decides it")
    options.alias(timeout="connect_timeout", command_timeout="socket_timeout")
    pool = PoolConfig.from_options(options)
    query = _query_parameters(options)
    parameters = _connection_parameters(location, query, pool)
    listen_url = options.take("listen_url")
    # Suggested commands repeat this URL, so it must open the same store.
    shows_schema = schema != DEFAULT_SCHEMA or (names_schema and _sets_search_path(parameters))
    config = Config(
        url=_display_url(location, query | {"schema": schema} if shows_schema else query),
        parameters=parameters,
        listen_parameters=parameters if listen_url is None else _listen_parameters(listen_url, query, pool),
        schema=schema,
        names_schema=names_schema,
        create=options.boolean("create", False),
        migrate=options.boolean("migrate", False),
        notify=options.boolean("notify", True),
        idle_transaction_timeout=options.seconds("idle_transaction_timeout", 60),
        pool=pool,
    )
    options.reject_unknown()
    return config


def conninfo_to_url(conninfo: str) -> str:
    """Convert a libpq connection string, such as `host=db dbname=shop`, to a URL."""
    try:
        parameters = conninfo_to_dict(conninfo)
    except psycopg.Error:
        # libpq's message may quote the password.
        raise ValueError(
            "the given str is neither a URL nor a PostgreSQL connection string like 'host=db dbname=shop'"
        ) from None
    database = quote(str(parameters.pop("dbname", "")), safe="")
    return f"postgresql:///{database}?{urlencode(parameters)}"


def _listen_parameters(url: str, store_query: dict[str, Any], pool: PoolConfig) -> dict[str, Any]:
    if not isinstance(url, str):
        raise TypeError(f"listen_url must be a str, got {describe_setting(url)}")
    scheme, location, options = parse_url(url, {})
    if scheme != "postgresql":
        raise ValueError(f"listen_url must begin with postgresql://, got {options.url!r}")
    parameters = _connection_parameters(location, _query_parameters(options), pool)
    options.reject_unknown()
    # The store's password must not travel over a less secure connection by accident.
    return {name: value for name, value in store_query.items() if name.startswith(INHERITED_BY_LISTENER)} | parameters


def _query_parameters(options: Options) -> dict[str, Any]:
    """Consume the options that libpq understands, in the spelling of any common library."""
    options.ignore(IGNORED_OPTIONS)
    options.alias(
        database="dbname",
        username="user",
        ssl="sslmode",
        currentSchema="search_path",
        assume_role="role",
        TimeZone="timezone",
    )
    password = options.password()
    query = options.take_all(option.keyword.decode() for option in psycopg.pq.Conninfo.get_defaults())
    if password is not None:
        query["password"] = password
    if (use_tls := BOOLEANS.get(str(query.get("sslmode")).lower())) is not None:
        query["sslmode"] = "require" if use_tls else "disable"
    for name, value in options.take_all(SERVER_SETTINGS).items():
        escaped = re.sub(r"([\s\\])", r"\\\1", str(value))
        query["options"] = f"{query.get('options', '')} -c {name}={escaped}".lstrip()
    if socket_path := options.take("unix_sock"):
        # pg8000's form: /run/postgresql/.s.PGSQL.5432
        query["host"], _, query["port"] = str(socket_path).partition("/.s.PGSQL.")
    if re.search(r"(^|,)[\w.-]+:\d+(,|$)", str(query.get("host"))):
        # SQLAlchemy's form: ?host=first:5432&host=second:5433
        query |= _parse_location(query["host"])
    return query


def _connection_parameters(location: str, query: dict[str, Any], pool: PoolConfig) -> dict[str, Any]:
    parameters = DEFAULT_PARAMETERS | _parse_location(location) | query
    if "," in str(parameters.get("host") or parameters.get("hostaddr")):
        # Follow the primary through failovers.
        parameters.setdefault("target_session_attrs", "read-write")
    return parameters | {"client_encoding": "UTF8", "connect_timeout": math.ceil(pool.connect_timeout)}


def _parse_location(location: str) -> dict[str, Any]:
    # Python libraries accept unescaped characters in the credentials, but libpq does not.
    credentials, at, server = location.rpartition("@")
    if re.match(r"[^:]*(:\d+)?/|.*@.*/", credentials):
        raise ValueError("the URL is ambiguous: write @ and / in a name or password as %40 and %2F")
    if server.startswith("//"):
        # django-environ's form for a Unix socket: //directory/database
        directory, _, database = server[1:].rpartition("/")
        server = f"{quote(unquote(directory), safe='')}/{database}"
    escaped = ":".join(quote(unquote(part), safe="") for part in credentials.split(":", 1))
    try:
        return conninfo_to_dict(f"postgresql://{escaped}{at}{server.replace(' ', '%20')}")
    except psycopg.Error:
        # libpq's message may quote the password.
        raise ValueError(
            "the URL is malformed: write postgresql://user:password@host:port/database?name=value, "
            "and percent-encode special characters"
        ) from None


def _sets_search_path(parameters: dict[str, Any]) -> bool:
    """Return whether libpq's `options`, which default to `PGOPTIONS`, have `-c search_path=` or `--search-path=`."""
    server_options = parameters.get("options", os.environ.get("PGOPTIONS", ""))
    return re.search(r"(?i)(^|\s)(-c\s*|--)search[_-]path=", str(server_options)) is not None


def _display_url(location: str, query: dict[str, Any]) -> str:
    visible = {name: value for name, value in query.items() if name not in SECRET_PARAMETERS}
    url = redact_url(f"postgresql://{location}")
    return f"{url}?{urlencode(visible, safe='/,')}" if visible else url

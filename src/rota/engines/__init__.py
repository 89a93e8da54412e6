"""Opens the engine that a URL names.

An engine is imported when the first store with its URL is opened, so that each driver is needed only by its users. Each
``open_memory``, ``open_sqlite``, ``open_postgres`` and ``open_valkey`` returns a new ``Engine``, which is closed alone,
also if several stores share the data of one ``memory://name``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from importlib import import_module
from typing import Any

from rota.core import units, validation
from rota.core.clock import wall_clock
from rota.core.redaction import masked, masked_text
from rota.engines.protocol import Engine
from rota.errors import EngineUnavailable

_URL = re.compile(r"([a-z][a-z0-9+.-]*)://([^?]*)(?:\?(.*))?", re.DOTALL | re.IGNORECASE)
_ACCEPTED = (
    "memory://, memory://name, sqlite:///relative.db, sqlite:////absolute.db, postgresql://user@host/database, "
    "redis://host:6379/0 or valkey://host:6379/0"
)
# Also those of SQLAlchemy, so that both can use the same setting.
POSTGRES_SCHEMES = (
    "postgresql",
    "postgres",
    "postgresql+psycopg",
    "postgresql+psycopg2",
    "postgresql+asyncpg",
)
_SWITCHES = {"true": True, "false": False, "1": True, "0": False, "on": True, "off": False}


def open_engine(url: str, options: dict[str, Any], now: Callable[[], int] | None) -> Engine:
    """Open an engine. ``now`` replaces its clock.

    Options may stand in the URL, too. Raises ``ValueError`` for a URL or an option that is not accepted, before
    anything is opened, and ``EngineUnavailable`` or ``SchemaMismatch`` if the engine cannot be used. Contract: C3, E.
    """
    if not isinstance(url, str):
        raise TypeError(f"url must be a str like 'sqlite:///rota.db', got {masked_text(repr(url))}: pass str(url)")
    # A URL that was read from a file, such as a secret of Docker, often ends with a line break.
    url = url.strip()
    match = _URL.fullmatch(url)
    opener = match and _OPENERS.get(match[1].lower())
    if not match or not opener:
        raise ValueError(f"{masked(url)!r} is not the URL of an engine: use {_ACCEPTED}")
    return opener(url, match[2], _merge_options(url, match[3], options), now)


# -- Engines -----------------------------------------------------------------------------------------------------------


def _open_memory(url: str, name: str, options: dict[str, Any], now: Callable[[], int] | None) -> Engine:
    # These two are accepted so that a program can open any engine with the same options.
    _switch(options, "create")
    _switch(options, "migrate")
    codec = options.pop("codec", None)
    if codec not in (None, "json"):
        raise ValueError(f"codec in {url!r} must be 'json', got {codec!r}")
    _refuse_unknown(url, options, "codec, create, migrate")
    shared = validation.name(name, "name of a shared memory store") if name else None
    engine = _open("memory", shared, url=url, now=now or wall_clock)
    engine.durable = codec is not None
    return engine


def _open_sqlite(url: str, location: str, options: dict[str, Any], now: Callable[[], int] | None) -> Engine:
    path = location[1:]
    if not location.startswith("/") or not path or "\0" in path:
        raise ValueError(f"{url!r} names no file: use sqlite:///relative.db or sqlite:////absolute.db")
    if path == ":memory:":
        raise ValueError(f"{url!r} cannot be shared between connections: use memory://")
    durability = options.pop("durability", "full")
    if durability not in ("full", "normal"):
        raise ValueError(f"durability must be 'full' or 'normal', got {durability!r}")
    if not _switch(options, "migrate"):
        raise ValueError(
            "migrate=False is not possible with SQLite: its tables are brought up to date when it is opened"
        )
    create = _switch(options, "create")
    busy_timeout = _seconds(options, "busy_timeout", 5)
    _refuse_unknown(url, options, "durability, busy_timeout, create, migrate")
    return _open(
        "sqlite", path, url=url, now=now or wall_clock, durability=durability, busy_timeout=busy_timeout, create=create
    )


def _open_postgres(url: str, location: str, options: dict[str, Any], now: Callable[[], int] | None) -> Engine:
    own: dict[str, Any] = {name: _switch(options, name) for name in ("migrate", "create", "notify") if name in options}
    own |= _connection_options(options)
    own |= {name: options.pop(name) for name in ("schema", "listen_url") if name in options}
    if "durability" in options:
        raise ValueError(f"{masked(url)!r} takes no durability: the server's synchronous_commit decides it")
    _check_driver("postgres", "postgresql:// needs the driver psycopg 3: pip install 'rota[postgres]'")
    # All other options are libpq's, such as sslmode.
    return _open("postgres", location, options, url=masked(url), now=now, **own)


def _open_valkey(url: str, location: str, options: dict[str, Any], now: Callable[[], int] | None) -> Engine:
    # The server needs neither a schema nor migrations.
    _switch(options, "create")
    _switch(options, "migrate")
    own: dict[str, Any] = {"functions": _switch(options, "functions")}
    own |= _connection_options(options)
    if "replicas" in options:
        own["replicas"] = units.integer(_number(options.pop("replicas"), "replicas"), "replicas", 0, 100)
    durability = options.pop("durability", None)
    if durability not in (None, "full", "snapshot"):
        raise ValueError(f"durability must be 'full' or 'snapshot', got {durability!r}")
    scheme = url.partition("://")[0].lower()
    _check_driver("valkey", f"{scheme}:// needs the package hiredis: pip install 'rota[valkey]'")
    return _open("valkey", scheme, location, options, now=now, durability=durability, **own)


def _check_driver(engine: str, advice: str) -> None:
    """Raise ``EngineUnavailable`` if the driver of an engine is not installed."""
    try:
        import_module(f"rota.engines.{engine}")
    except ModuleNotFoundError as error:
        if error.name is None or error.name.startswith("rota"):
            raise
        raise EngineUnavailable(advice, lasting=True) from None


def _open(engine: str, *args: Any, **options: Any) -> Engine:
    opened: Engine = getattr(import_module(f"rota.engines.{engine}"), f"open_{engine}")(*args, **options)
    return opened


_OPENERS = {
    "memory": _open_memory,
    "sqlite": _open_sqlite,
    **dict.fromkeys(POSTGRES_SCHEMES, _open_postgres),
    **dict.fromkeys(("valkey", "valkeys", "valkey+unix", "redis", "rediss", "redis+unix"), _open_valkey),
    **{
        f"{scheme}{way}": _open_valkey
        for scheme in ("valkey", "valkeys", "redis", "rediss")
        for way in ("+sentinel", "+cluster")
    },
}


# -- Options -----------------------------------------------------------------------------------------------------------


def _merge_options(url: str, query: str | None, given: dict[str, Any]) -> dict[str, Any]:
    """Return the options in the URL together with those of the call. Two values for one option raise ``ValueError``."""
    options: dict[str, Any] = {}
    if query:
        from urllib.parse import parse_qsl

        try:
            pairs = parse_qsl(query, keep_blank_values=True, strict_parsing=True)
        except ValueError:
            raise ValueError(f"the options of {masked(url)!r} cannot be read: write ?name=value&name=value") from None
        for name, value in pairs:
            if options.setdefault(name, value) != value:
                raise ValueError(f"{masked(url)!r} has two values for {name}")
    for name, value in given.items():
        if value is None:
            continue
        if name in options and options[name].lower() != str(value).lower():
            raise ValueError(f"{name} has one value in {masked(url)!r} and another one in the call")
        options[name] = value
    return options


def _refuse_unknown(url: str, options: dict[str, Any], accepted: str) -> None:
    if options:
        raise ValueError(f"{url!r} takes no option {next(iter(options))!r}, only: {accepted}")


def _connection_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options for the connections to a server that are given."""
    found: dict[str, Any] = {
        name: _seconds(options, name, 0) for name in ("connect_timeout", "busy_timeout") if name in options
    }
    if "pool_size" in options:
        found["pool_size"] = units.integer(_number(options.pop("pool_size"), "pool_size"), "pool_size", 1)
    return found


def _switch(options: dict[str, Any], name: str) -> bool:
    value = options.pop(name, True)
    if str(value).lower() not in _SWITCHES:
        raise ValueError(f"{name} must be True or False, got {value!r}")
    return _SWITCHES[str(value).lower()]


def _seconds(options: dict[str, Any], name: str, default: float) -> float:
    return units.seconds(units.not_negative(_number(options.pop(name, default), name), name))


def _number(value: Any, name: str) -> Any:
    """Return a number that may be text, because it came from a URL."""
    if not isinstance(value, str):
        return value
    try:
        return int(value) if value.isdecimal() else float(value)
    except ValueError:
        raise ValueError(f"{name} must be a number, got {value!r}") from None

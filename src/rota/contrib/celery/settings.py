"""Refuses Celery's `broker_*` settings that would name another server, database or login than the broker URL."""

from __future__ import annotations

import os
import re
from typing import Any
from urllib.parse import unquote

from rota.engines.base.urls import parse_url
from rota.utils.redaction import hides_locals

# Each setting's attribute on kombu's connection, and the options of a URL that mean the same.
_SETTINGS = {
    "broker_vhost": ("virtual_host", "db", "dbname", "database"),
    "broker_port": ("port", "port"),
    "broker_user": ("userid", "user", "username"),
    "broker_password": ("password", "password"),
}


@hides_locals
def check_settings(url: str, connection: Any) -> None:
    """Raise `ValueError` for a setting of kombu's connection that the store's URL does not agree with.

    Other transports fill in the URL from these settings. Doing so would move a broker that has been ignoring one away
    from its jobs.
    """
    for setting, (attribute, *options) in _SETTINGS.items():
        given = getattr(connection, attribute)
        value = str(given or "")
        if setting == "broker_vhost":
            value = value.removeprefix("/")
        if value and value not in _values_in(url, setting, options):
            shown = setting if setting == "broker_password" else f"{setting}={given!r}"
            raise ValueError(
                f"{shown} is not in the broker URL, and Rota connects by the URL alone: delete the setting. If you "
                "change the URL instead, the jobs that are already stored stay where they are"
            )


@hides_locals
def _values_in(url: str, setting: str, names: list[str]) -> list[str]:
    """Return the values that a URL gives or implies for a setting. With several servers, it can have several ports."""
    scheme, location, options = parse_url(url, {})
    if given := options.take_all(names):
        return [*given.values(), *given.get("port", "").split(",")]
    if scheme in ("sqlite", "memory"):
        return []
    login, _, address = location.rpartition("@")
    user, _, password = login.partition(":")
    servers, _, database = address.partition("/")
    if scheme == "postgresql":
        default_port = os.environ.get("PGPORT", "5432")
        user, password = user or os.environ.get("PGUSER", ""), password or os.environ.get("PGPASSWORD", "")
        database = database or os.environ.get("PGDATABASE", user)
    else:
        default_port = "26379" if scheme.endswith("sentinel") else "6379"
        user, database = user or "default", ("" if scheme.endswith("unix") else database) or "0"
    if setting == "broker_port":
        return [port[1] if (port := re.search(r":(\d+)$", each)) else default_port for each in servers.split(",")]
    return [unquote({"broker_vhost": database, "broker_user": user, "broker_password": password}[setting])]

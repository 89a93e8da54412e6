"""Sets up the application's Django project, if it has one, and reads its database settings."""

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any

PSYCOPG_POOL_SIZE = 4


def set_up() -> None:
    """Call `django.setup()` if `DJANGO_SETTINGS_MODULE` names an importable module."""
    settings = os.environ.get("DJANGO_SETTINGS_MODULE")
    try:
        is_configured = settings and find_spec("django") and find_spec(settings)
    except ModuleNotFoundError:
        return
    if is_configured:
        import_module("django").setup()


def is_set_up() -> bool:
    """Return whether Django's app registry is ready."""
    apps = getattr(sys.modules.get("django.apps"), "apps", None)  # Another thread may still be importing it.
    return apps is not None and apps.ready


def database_names() -> dict[str, Any]:
    """Return the name of each database by alias. A test runner changes these only in its own process."""
    return {alias: settings["NAME"] for alias, settings in _databases().items()}


def pool_sizes() -> dict[str, int]:
    """Return the maximum size of each PostgreSQL connection pool, by the alias of its database."""
    sizes = {}
    for alias, settings in _databases().items():
        if (pool := settings.get("OPTIONS", {}).get("pool")) and "oracle" not in settings["ENGINE"]:
            options = pool if isinstance(pool, dict) else {}
            sizes[alias] = options.get("max_size") or options.get("min_size", PSYCOPG_POOL_SIZE)
    return sizes


def _databases() -> dict[str, Any]:
    return sys.modules["django.db"].connections.settings if is_set_up() and "django.db" in sys.modules else {}


def use_databases(names: dict[str, Any]) -> None:
    """Switch a child process to its worker's databases."""
    for alias, name in names.items() if is_set_up() else ():
        connection = import_module("django.db").connections[alias]
        if connection.settings_dict["NAME"] != name:
            connection.close()
            if getattr(connection, "pool", None):
                connection.close_pool()
            connection.settings_dict["NAME"] = name

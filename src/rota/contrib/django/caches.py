"""Keeps the jobs out of a Redis database that Django's `cache.clear()` would flush."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from rota.client.urls import store_id
from rota.contrib.django.config import Config
from rota.errors import RotaError

CHECK_ID = "rota.E002"

_DEFAULT_PORT = 6379
_LOOPBACK = re.compile(r"^(127\.0\.0\.1|0\.0\.0\.0|::1)(?=:\d+$)")
_REDIS_SCHEMES = ("redis", "rediss", "valkey", "valkeys", "unix")
_DJANGO_BACKENDS = "django.core.cache.backends."

Database = tuple[str, int]
"""A server and a database number. The server is `host:port`, a socket's path, or the name of a Sentinel primary."""


def find_shared_cache(config: Config) -> str | None:
    """Describe the problem if a cache uses the store's Redis database."""
    if config.database is None:
        for alias, cache in settings.CACHES.items():
            if (databases := set(_cache_databases(cache))) and databases & _store_databases(config):
                return (
                    f"CACHES[{alias!r}] uses the Redis database that holds the jobs, so cache.clear() would delete "
                    "them: give the cache another database number. Changing the store's would leave its jobs behind. "
                    f"If the server has only one database, and nothing clears the cache, add {CHECK_ID!r} to "
                    "SILENCED_SYSTEM_CHECKS"
                )
    return None


def _store_databases(config: Config) -> set[Database]:
    # Opening the store reports a URL that is invalid.
    with suppress(ImproperlyConfigured, RotaError, TypeError, ValueError):
        if match := re.match(r"valkey:(.+?)/(\d+):", store_id(config.url, config.store_options)):
            return {(_LOOPBACK.sub("localhost", server), int(match[2])) for server in match[1].split(",")}
    return set()


def _cache_databases(cache: dict[str, Any]) -> Iterator[Database]:
    """Read a cache's location as redis-py does. Any backend but Django's other ones may be a Redis cache."""
    backend, locations = cache.get("BACKEND", ""), cache.get("LOCATION") or []
    if backend.startswith(_DJANGO_BACKENDS) and "redis" not in backend:
        return
    options = cache.get("OPTIONS") or {}
    default = options.get("CONNECTION_POOL_KWARGS", options).get("db", 0)  # The first is django-redis's.
    for location in locations if isinstance(locations, list | tuple) else re.split("[;,]", str(locations)):
        with suppress(TypeError, ValueError):  # The cache cannot connect there either.
            url = urlsplit(str(location).strip())
            if url.scheme not in _REDIS_SCHEMES:
                continue
            in_path = url.scheme != "unix" and url.path.strip("/")
            number = int(parse_qs(url.query).get("db", [in_path or default])[0])
            if url.scheme == "unix":
                yield unquote(url.path), number
            else:
                host = url.hostname or "localhost"
                yield _LOOPBACK.sub("localhost", f"{host}:{url.port or _DEFAULT_PORT}"), number
                yield host, number  # With Sentinel, django-redis takes the primary's name as the host.

"""A store is refused in a Redis database that `cache.clear()` would flush."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.test import utils

from .project import Project, project

REDIS_CACHE = "django.core.cache.backends.redis.RedisCache"


@contextmanager
def project_with_cache(url: str, location: object, store: Any = None, **cache: Any) -> Iterator[Project]:
    caches = {"sessions": {"BACKEND": REDIS_CACHE, "LOCATION": location} | cache}
    with utils.override_settings(CACHES=caches), project("sqlite:///:memory:", url=url, store=store or {}) as site:
        yield site


def fails_check(site: Project) -> bool:
    return "rota.E002" in [message.id for message in site.backend.check()]


@pytest.mark.parametrize(
    ("url", "location", "more", "is_shared"),
    [
        ("redis://localhost", "redis://127.0.0.1:6379/0", {}, True),
        ("valkey://jobs.test/2?prefix=shop", "rediss://user:secret@JOBS.test:6379?db=2", {}, True),
        ("redis://[::1]/1", ["redis://other.test/1", "redis://localhost/1"], {}, True),
        ("redis://jobs.test/1", "redis://other.test/1;redis://jobs.test/1", {}, True),
        ("redis://jobs.test/3", "redis://jobs.test", {"OPTIONS": {"db": "3"}}, True),
        ("redis://jobs.test", "redis://jobs.test/3", {"store": {"db": 3}}, True),
        ("redis://jobs.test/1", "redis://jobs.test/1", {"BACKEND": "shop.caches.Custom"}, True),
        ("redis+unix:///run/redis.sock?db=1", "unix:///run/redis.sock?db=1", {}, True),
        ("redis+cluster://a.test,b.test", "redis://b.test", {}, True),
        ("redis+sentinel://a.test/main/1", "redis://main/1", {"BACKEND": "django_redis.cache.RedisCache"}, True),
        ("redis://jobs.test", "redis://jobs.test/1", {}, False),
        ("redis://jobs.test", "redis://jobs.test:6380", {}, False),
        ("redis://jobs.test", "redis://other.test", {}, False),
        ("redis://jobs.test", "redis://jobs.test", {"OPTIONS": {"db": 1}}, False),
        ("redis://jobs.test", "redis://jobs.test", {"store": {"db": 1}}, False),
        ("redis://jobs.test", "redis://jobs.test:port", {}, False),
        ("redis://jobs.test", "redis://jobs.test", {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}, False),
        ("memory://", "redis://localhost", {}, False),
    ],
)
def test_the_check_compares_server_and_database(url: str, location: Any, more: dict[str, Any], is_shared: bool) -> None:
    """The check connects to nothing."""
    with project_with_cache(url, location, **more) as site:
        assert fails_check(site) == is_shared


def test_the_store_refuses_to_open_unless_the_check_is_silenced(valkey_url: str) -> None:
    with project_with_cache(valkey_url, valkey_url.partition("?")[0]) as site:
        with pytest.raises(ImproperlyConfigured, match=r"CACHES\['sessions'\].*give the cache another database"):
            site.app.by_name("mail").enqueue()
        with utils.override_settings(SILENCED_SYSTEM_CHECKS=["rota.E002"]):
            assert site.app.by_name("mail").enqueue().id


def test_a_tests_memory_store_is_exempt(valkey_url: str) -> None:
    with project_with_cache(valkey_url, valkey_url.partition("?")[0]) as site:
        with site.app.testing():
            assert site.app.by_name("mail").enqueue().id
        utils.setup_test_environment()
        try:
            assert site.app.by_name("mail").enqueue().id
        finally:
            utils.teardown_test_environment()

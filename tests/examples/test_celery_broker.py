"""One Celery and Django project and its tests, with Redis and with Rota as the broker."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import urlsplit

import pytest

from .programs import Example, until


@pytest.mark.long
@pytest.mark.parametrize(
    ("broker_name", "database"), [("rota", "sqlite"), ("rota", "postgresql"), ("redis", "postgresql")]
)
def test_the_same_tests_pass(
    example: Callable[[str], Example], broker_name: str, database: str, request: pytest.FixtureRequest
) -> None:
    shop = example("celery_broker")
    shop.environment.pop("PGDATABASE", None)
    if database == "postgresql":
        url = urlsplit(request.getfixturevalue("empty_postgres_url"))
        parts = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "PASSWORD": url.password}
        shop.environment |= {f"PG{name}": str(part) for name, part in parts.items() if part}
        shop.environment["PGDATABASE"] = url.path[1:]
    if broker_name == "rota":
        shop.environment["DJANGO_SETTINGS_MODULE"] = "config.settings_rota"
    else:
        broker = urlsplit(request.getfixturevalue("valkey_url"))
        shop.environment["CELERY_BROKER_URL"] = f"redis://{broker.netloc}{broker.path}"

    shop.run("python manage.py migrate --run-syncdb")
    worker = shop.start("celery -A config worker -Q celery,mail", "--loglevel=INFO", "--without-mingle")
    until(lambda: "ready." in worker.output or worker.process.poll() is not None)
    assert worker.process.poll() is None
    shop.start("celery -A config beat")

    assert "10 passed" in shop.run("python -m pytest")
    assert worker.stop() == 0
    assert worker.output.count("raised unexpected: ValueError(-1)") == 1
    assert ("transport:   rota+" in worker.output) == (broker_name == "rota")

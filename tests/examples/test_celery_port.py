"""One Celery and Django project and its tests, with Celery's worker and with Rota's."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from .programs import Example, until


@pytest.mark.long
@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
@pytest.mark.parametrize("library", ["rota", "celery"])
def test_the_same_tests_pass(
    example: Callable[[str], Example], library: str, database: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    shop = example("celery_port")
    shop.environment.pop("PGDATABASE", None)
    if database == "postgresql":
        url = urlsplit(request.getfixturevalue("empty_postgres_url"))
        parts = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "PASSWORD": url.password}
        shop.environment |= {f"PG{name}": str(part) for name, part in parts.items() if part}
        shop.environment["PGDATABASE"] = url.path[1:]
    if library == "rota":
        shop.environment["DJANGO_SETTINGS_MODULE"] = "config.settings_rota"
    else:
        broker = urlsplit(request.getfixturevalue("valkey_url"))
        shop.environment["CELERY_BROKER_URL"] = f"redis://{broker.netloc}{broker.path}"

    shop.run("python manage.py migrate --run-syncdb")
    if library == "rota":
        worker = shop.start("python manage.py rota_worker")
    else:
        worker = shop.start("celery -A config worker -Q celery,mail", "--loglevel=INFO", "--without-mingle")
    until(lambda: "worker_started" in worker.output or "ready." in worker.output or worker.process.poll() is not None)
    assert worker.process.poll() is None
    shop.start("celery -A config beat")

    assert "10 passed" in shop.run("python -m pytest")
    assert worker.stop() == 0
    assert worker.output.count("raised unexpected: ValueError(-1)") == 1
    assert "job_dead" not in worker.output
    assert worker.output.count("worker ignores") == (library == "rota")
    if (library, database) == ("rota", "sqlite"):  # Beat is still sending. This command skips `django.setup()`.
        until(lambda: "Purged" in shop.run("celery -A config purge -f"))

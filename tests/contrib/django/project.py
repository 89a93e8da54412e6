"""A Django project for one test: a database, `TASKS`, and an app to drain."""

from __future__ import annotations

import asyncio
import importlib
import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import django
import psycopg
from asgiref.sync import sync_to_async
from django.conf import settings

import rota
from rota.testing import ManualClock
from support.drain import drain

# Another test in this process may have configured Django already.
if not settings.configured:
    settings.configure(DATABASES={}, SECRET_KEY="for tests only", USE_TZ=True)
    django.setup()

from django.db import connections, models
from django.test.utils import override_settings

import rota.contrib.django as tasks
from rota.contrib.django import application, framework

_numbers = itertools.count()


class Note(models.Model):
    """A row of `notes`, for the tests that create that table."""

    text = models.CharField(max_length=100, primary_key=True)

    class Meta:
        app_label, db_table = "notes", "notes"


def database_settings(url: str) -> dict[str, Any]:
    """Return the entry in `DATABASES` for the database of a store."""
    if url.startswith("sqlite"):
        path = url.removeprefix("sqlite:///")
        return {"ENGINE": "django.db.backends.sqlite3", "NAME": path, "OPTIONS": {"timeout": 20}}
    parts = psycopg.conninfo.conninfo_to_dict(url)
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": parts["dbname"],
        "USER": parts["user"],
        "HOST": parts["host"],
        "PORT": str(parts.get("port", "")),
        "PASSWORD": parts.get("password", ""),
    }


class Project:
    """A project whose tasks are in `jobs`. `store` is the one that its backend uses."""

    def __init__(self, alias: str, clock: ManualClock) -> None:
        self.alias = alias
        self.clock = clock
        self.jobs: Any = importlib.import_module("contrib.django.jobs")
        self.jobs.calls.clear()
        self.backend: Any = framework.task_backends["default"]
        # Each project gets its own app, as it would in its own process.
        application._apps.clear()
        self.app = tasks.get_app()

    @property
    def store(self) -> rota.Store:
        return self.app.store

    @property
    def connection(self) -> Any:
        return connections[self.alias]

    def drain(self, *, advance: bool = False) -> int:
        """Run the ready tasks, or all tasks with `advance`, and return the number of attempts."""
        return drain(self.app, self.clock if advance else None)

    def execute(self, text: str, *values: Any) -> None:
        with self.connection.cursor() as cursor:
            cursor.execute(text, values)

    def notes(self) -> list[str]:
        with self.connection.cursor() as cursor:
            cursor.execute("SELECT text FROM notes ORDER BY text")
            return [text for (text,) in cursor.fetchall()]

    def close(self) -> None:
        self.app.close()
        _close(self.alias)


@contextmanager
def project(database_url: str, **options: Any) -> Iterator[Project]:
    """Return a project with these `OPTIONS` on the given database."""
    # Threads cache connections by alias, so each project needs a unique alias.
    alias = f"tasks{next(_numbers)}"
    connections.settings[alias] = connections.configure_settings(
        {"default": {}, alias: database_settings(database_url)}
    )[alias]
    clock = ManualClock(1_700_000_000)
    options["store"] = {"clock": clock, **options.get("store", {})}
    setting = {
        "default": {
            "BACKEND": "rota.contrib.django.RotaBackend",
            "QUEUES": ["default", "mails"],
            "OPTIONS": options if "url" in options else {"database": alias, **options},
        }
    }
    with override_settings(TASKS=setting):
        site = Project(alias, clock)
        try:
            yield site
        finally:
            site.close()
            # The `sync_to_async` thread has its own connection.
            asyncio.run(sync_to_async(_close)(alias))
            del connections.settings[alias]


def _close(alias: str) -> None:
    connections[alias].close()
    del connections[alias]

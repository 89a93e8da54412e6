"""The application, for ``INSTALLED_APPS``."""

from __future__ import annotations

from typing import Any

from django.apps import AppConfig
from django.core import mail
from django.db.models.signals import post_migrate


class RotaConfig(AppConfig):
    """Lets ``manage.py migrate`` create Rota's tables, too."""

    name = "rota.contrib.django"
    label = "rota"
    verbose_name = "Rota"

    def ready(self) -> None:
        """Connect the signals. The import also makes ``manage.py check`` read ``TASKS``."""
        from rota.contrib.django import framework  # noqa: F401

        post_migrate.connect(create_tables, sender=self, dispatch_uid="rota.contrib.django")


def create_tables(using: str, verbosity: int = 1, stdout: Any = None, plan: Any = None, **kwargs: Any) -> None:
    """Create Rota's tables in a database that was migrated, or bring them up to date.

    ``TransactionTestCase`` ends each test with ``flush``, which sends this signal without a plan of migrations. It only
    empties the tables of models, so delete what the test has enqueued here.
    """
    import rota
    from rota.contrib.django.backend import RotaBackend
    from rota.contrib.django.databases import InMemory
    from rota.contrib.django.framework import task_backends

    for backend in task_backends.all():
        if not isinstance(backend, RotaBackend) or backend.database != using:
            continue
        try:
            url = backend.url
        except InMemory:
            # A test that enqueues a task gets this error.
            continue
        if verbosity >= 1:
            print(f"  Rota's tables for TASKS[{backend.alias!r}] in {using!r}", file=stdout)
        with rota.open(url, migrate=True) as store:
            # This attribute exists only in tests.
            if plan is None and hasattr(mail, "outbox"):
                store.session.engine.transfer.clear()

"""The Django application: task discovery and migrations."""

from __future__ import annotations

import logging
from typing import Any

from django.apps import AppConfig, apps
from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.db.models.signals import post_migrate
from django.utils.module_loading import module_has_submodule

import rota
from rota.contrib.django.config import load_config, rota_aliases
from rota.tasks.discovery import import_tree

logger = logging.getLogger(__name__)


class RotaConfig(AppConfig):
    """Imports each application's `tasks` module, and lets `manage.py migrate` create Rota's tables."""

    name = "rota.contrib.django"
    label = "rota"
    verbose_name = "Rota"

    def ready(self) -> None:
        """Discover tasks in every process, because producers need the hooks and queue options too."""
        post_migrate.connect(migrate, sender=self)
        for application in apps.get_app_configs():
            if module_has_submodule(application.module, "tasks"):
                _import_tasks(f"{application.name}.tasks")


def _import_tasks(module: str) -> None:
    try:
        import_tree(module)
    except ModuleNotFoundError as error:
        # Reusable applications ship optional Celery tasks, and expect only Celery to import them.
        if error.name != "celery":
            raise
        logger.warning("Skipping %s, because it imports Celery, which is not installed", module)


def migrate(using: str, verbosity: int = 1, stdout: Any = None, plan: Any = None, **kwargs: Any) -> None:
    """Create or upgrade Rota's tables in a database that Django has just migrated or flushed."""
    # TransactionTestCase ends with a flush, which sends this signal without a plan. `mail.outbox` exists only in tests.
    is_test_flush = plan is None and hasattr(mail, "outbox")
    for config in map(load_config, rota_aliases()):
        if config.database != using:
            continue
        try:
            url = config.url
        except ImproperlyConfigured:
            # Typically an in-memory test database. The first use of the store reports it.
            continue
        if verbosity >= 1:
            print(f"  Migrating Rota's tables in {using!r}", file=stdout)
        options: dict[str, Any] = config.store_options | {"migrate": True}
        with rota.open(url, **options) as store:
            if is_test_flush:
                store.session.engine.transfer.clear()

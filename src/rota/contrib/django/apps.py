"""The Django application, which migrates Rota's tables."""

from __future__ import annotations

from typing import Any

from django.apps import AppConfig
from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.db.models.signals import post_migrate

import rota
from rota.contrib.django.config import load_config, rota_aliases
from rota.core.redaction import hides_locals


class RotaConfig(AppConfig):
    """Lets `manage.py migrate` create Rota's tables."""

    name = "rota.contrib.django"
    label = "rota"
    verbose_name = "Rota"

    def ready(self) -> None:
        """Import no tasks here: they may import anything, and most management commands do not need them."""
        post_migrate.connect(migrate, sender=self)


@hides_locals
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

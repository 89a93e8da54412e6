"""The dashboard's permission. Django sends its migration signals only to applications that have this module."""

from __future__ import annotations

from typing import Any

from django.db import models


class _NoRows(models.Manager):
    """Keeps `dumpdata` from querying a table that does not exist."""

    def get_queryset(self) -> Any:
        return super().get_queryset().none()


class Dashboard(models.Model):
    """A model without a table, for which Django creates the permission `rota.view_dashboard`."""

    id = models.BigAutoField(primary_key=True)
    objects = _NoRows()

    class Meta:
        managed = False
        base_manager_name = "objects"
        default_permissions = ("view",)

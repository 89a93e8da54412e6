"""Finding a project's tasks. Only the settings decide what is imported, never a name from the store."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterable
from typing import Any

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from rota.contrib.django.framework import Task
from rota.tasks.discovery import import_tree

logger = logging.getLogger(__name__)


def import_tasks(modules: Iterable[str]) -> None:
    """Import each application's `tasks` module or package, and then the given modules."""
    for application in apps.get_app_configs():
        if not module_has_submodule(application.module, "tasks"):
            continue
        try:
            import_tree(f"{application.name}.tasks")
        except ModuleNotFoundError as error:
            # Reusable applications ship optional Celery tasks, and expect only Celery to import them.
            if error.name != "celery":
                raise
            logger.warning("Skipping %s.tasks, because it imports Celery, which is not installed", application.name)
    for module in modules:
        import_tree(module)


def find_task(path: str | None) -> Any:
    """Return the `django.tasks` task with this dotted path, or None if no imported module declares it."""
    task = find_imported(path or "")
    # `isinstance` would evaluate a lazy object.
    return task if issubclass(type(task), Task) else None


def find_imported(path: str) -> Any:
    """Return the object with this dotted path or None, without running an import or a module's `__getattr__`."""
    module, _, name = path.rpartition(".")
    return getattr(sys.modules.get(module), "__dict__", {}).get(name)

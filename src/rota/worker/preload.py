"""Imports the modules that other programs load on first use, and that any job may need.

A worker can outlive its files, because a deployment may upgrade Rota in place or delete the old release's folder. An
import in the middle of a job would then fail, or mix two versions.
"""

import functools
import pkgutil
from importlib import import_module

from rota import client, tasks
from rota.utils import forks


@functools.cache
@forks.importing()
def preload() -> None:
    """Import all of the client and of the task layer."""
    for package in (client, tasks):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            import_module(module.name)

"""Modules that are imported when they are first used, so that importing Rota takes little time."""

from __future__ import annotations

from importlib import import_module
from typing import Any


class OnDemand:
    """Stands for a module, and imports it when an attribute is read."""

    def __init__(self, module: str) -> None:
        self._module = module

    def __getattr__(self, name: str) -> Any:
        value = getattr(import_module(self._module), name)
        # The next read finds it here and does not call this method.
        setattr(self, name, value)
        return value

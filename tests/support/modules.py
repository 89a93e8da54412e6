"""Modules whose code a test supplies."""

from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec


def empty_module(name):
    """Return a module to run code in. Without a loader, Python warns whenever it formats a traceback of that code."""
    return module_from_spec(ModuleSpec(name, Loader()))

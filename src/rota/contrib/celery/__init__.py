"""Celery integration: the application keeps its tasks and result backend, and Rota replaces the broker and worker."""

from __future__ import annotations

import sys

try:
    from celery import Celery
except ImportError as error:
    raise ImportError("rota.contrib.celery needs Celery: pip install 'rota[celery]'") from error

from rota.app import App
from rota.contrib.celery.bridge import Bridge
from rota.contrib.celery.internals import DjangoTransport as DjangoTransport

__all__ = ["attach"]


def attach(app: App, celery: Celery, *, atomic: bool = False, lowest_first: bool | None = None) -> None:
    """Store a Celery app's messages as jobs, and have a Rota app's worker run them.

    Call this at the top level of a module that every producer imports before it sends a task. It does no I/O, and
    does not read Celery's settings yet. In Django, use the `"celery"` option of `RotaBackend` instead.

    Args:
        app: The Rota app, which may have tasks of its own.
        celery: The Celery app. It no longer connects to its broker.
        atomic: Make sending a task part of Django's open transaction. Code that waits for the result inside that
            transaction then hangs.
        lowest_first: Whether priority 0 runs first. Defaults to True if `broker_url` names Redis, where it does.

    Raises:
        TypeError: If `celery` is not a Celery app.
        ValueError: If it is already attached, or `atomic` is set for an app that is not Django's.

    Example:
        ```python
        app = Celery("shop")
        rota_app = rota.App("postgresql:///shop")
        attach(rota_app, app)
        ```
    """
    if not isinstance(celery, Celery):
        raise TypeError(f"expected a Celery app, such as shop.celery.app, got {celery!r:.80}")
    Bridge(app, celery, atomic, lowest_first).install(sys._getframe(1).f_globals["__name__"])

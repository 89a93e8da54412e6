"""Carries Django's active language and time zone to another thread.

Copying the context is not enough, because asgiref hides these values from every thread but the one that set them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from typing import Any

from rota.utils.django.project import is_set_up

type Locale = tuple[tuple[str, Any], ...]
"""The active values that differ from the project's defaults, each with the name of the Django module that has it."""

_TRANSLATION, _TIMEZONE = "django.utils.translation", "django.utils.timezone"


def current() -> Locale:
    """Return the calling thread's locale."""
    if not is_set_up():
        return ()
    active = []
    if (language := import_module(_TRANSLATION).get_language()) != import_module("django.conf").settings.LANGUAGE_CODE:
        active.append((_TRANSLATION, language))
    timezone = import_module(_TIMEZONE)
    with suppress(KeyError, TypeError):  # The system has no time zone database, or `TIME_ZONE` is None.
        if (zone := timezone.get_current_timezone()) != timezone.get_default_timezone():
            active.append((_TIMEZONE, zone))
    return tuple(active)


@contextmanager
def activate(locale: Locale) -> Iterator[None]:
    """Make a locale the calling thread's inside a block."""
    with ExitStack() as stack:
        for module, value in locale:
            stack.enter_context(import_module(module).override(value))
        yield

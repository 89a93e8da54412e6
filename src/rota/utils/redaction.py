"""Keeps credentials out of logs, error messages and error reports."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Callable
from contextlib import suppress

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")
_ADDRESS = re.compile(r"\s*([A-Za-z0-9_+.-]+:/|[a-z_]+\s*=|sqlite:|memory:)")
_POSTGRES_SCHEME = re.compile(r"(?i)postg|pg|psql|psycopg|timescale")
_URL = re.compile(r"(?<![A-Za-z0-9+.-])[A-Za-z0-9+.-]+:/\S+")
_OPTION = re.compile(r"(?<![\w%])([\w%]+)\s*=")
_SECRET_NAME = re.compile(r"(?i)password|passwd|pwd|secret|scram_|_url|%")
_LIBRARIES_WITH_SECRETS = ("psycopg", "psycopg_binary", "psycopg_c", "redis", "urllib")


def redact_url(url: str) -> str:
    """Mask the secrets in a URL or a libpq connection string.

    It errs on the side of masking, since a password may contain any character. Everything after a secret option is
    masked, and so is a user name without a password except on PostgreSQL: redis-cli reads that as the password. Text
    of any other form, such as a printed dict of settings, is masked whole.
    """
    if not _ADDRESS.match(url):
        return "***" if url else url
    if url.startswith(("sqlite:", "memory:")):
        path, separator, query = url.partition("?")
        return path + separator + _mask_options(query)
    scheme = _SCHEME.match(url)
    start = scheme.end() if scheme else 0
    masked = _mask_options(url)
    at = url.rfind("@")
    colon = url.find(":", start, at)
    if at < 0 or (colon < 0 and _POSTGRES_SCHEME.search(url[:start])):
        return masked
    before = masked[: max(colon + 1, start)].removesuffix("***")
    # The last @ may belong to a masked option.
    after = masked[at:] if masked.startswith("@", at) else ""
    return f"{before}***{after}"


def store_location(url: str) -> str:
    """Return a URL's masked host and database, or the absolute path of a SQLite file."""
    scheme, _, location = redact_url(url).partition("?")[0].partition("://")
    if "=" in scheme:  # A libpq connection string.
        return scheme
    return os.path.abspath(location[1:]) if "sqlite" in scheme.split("+") else location


def redact_text(text: str) -> str:
    """Mask every URL and connection string in a piece of text."""
    return _mask_options(_URL.sub(lambda match: redact_url(match[0]), text))


def _mask_options(text: str) -> str:
    secret = next((option for option in _OPTION.finditer(text) if _SECRET_NAME.search(option[1])), None)
    return text if secret is None else f"{text[: secret.end()]}***"


def hides_locals[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function that handles credentials, so that its exceptions go through `clear_locals`."""

    @functools.wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            clear_locals(error)
            raise

    return wrapper


def clear_locals(error: BaseException) -> None:
    """Delete the variables of Rota's and the drivers' frames in a traceback, which error trackers would upload."""
    from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
    from traceback import walk_tb

    errors = [error]
    for current in errors:
        errors += [linked for linked in (current.__cause__, current.__context__) if linked and linked not in errors]
        for frame, _ in walk_tb(current.__traceback__):
            package = frame.f_globals.get("__name__", "").partition(".")[0]
            # Clearing the frame of a suspended generator or coroutine would close it.
            is_resumable = frame.f_code.co_flags & (CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR)
            if package in _LIBRARIES_WITH_SECRETS or (package == "rota" and not is_resumable):
                with suppress(RuntimeError):  # The frame is still running.
                    frame.clear()

"""URLs without passwords, for messages (E)."""

from __future__ import annotations

import os
import re

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:/+")
_URL = re.compile(r"(?<![A-Za-z0-9+.-])[A-Za-z][A-Za-z0-9+.-]*:/[^\s'\"]+")
_SECRET_OPTION = re.compile(r"(?i)([?&;][^=&;]*(?:password|passwd|pwd|secret|scram_)[^=&;]*=)[^&;]*")


def masked(url: str) -> str:
    """Return a URL without its password.

    In doubt, it hides too much, because a password may contain ``@``, ``/`` or ``?``.
    """
    scheme = _SCHEME.match(url)
    start = scheme.end() if scheme else 0
    if "@" in url[start:] and not url.startswith(("sqlite:", "memory:")):
        user, _, place = url[start:].rpartition("@")
        name, colon, _ = user.partition(":")
        url = url[:start] + name + (":***" if colon else "") + "@" + place
    return _SECRET_OPTION.sub(r"\1***", url)


def place_of(url: str) -> str:
    """Return the database that a URL names, without a password: for SQLite, the full path of its file."""
    scheme, _, place = masked(url).partition("?")[0].partition("://")
    return os.path.abspath(place[1:]) if scheme == "sqlite" else place


def masked_text(text: str) -> str:
    """Return a text whose URLs have no passwords."""
    return _URL.sub(lambda found: masked(found[0]), text)

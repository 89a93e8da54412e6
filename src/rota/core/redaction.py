"""Masking of credentials in URLs, for logs and error messages."""

from __future__ import annotations

import os
import re

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:/+")
_URL = re.compile(r"(?<![A-Za-z0-9+.-])[A-Za-z][A-Za-z0-9+.-]*:/[^\s'\"]+")
_SECRET_OPTION = re.compile(r"(?i)([?&;][^=&;]*(?:password|passwd|pwd|secret|scram_)[^=&;]*=)[^&;]*")
# A value in a libpq connection string may contain quoted spaces, so everything after the keyword is masked.
_SECRET_KEYWORD = re.compile(r"(?is)(?<![?&\w])(\w*(?:password|secret|scram_\w+)\s*=).*")


def redact_url(url: str) -> str:
    """Mask the secrets in a URL. It errs on the side of masking, since a password may contain `@`, `/` or `?`."""
    url = _SECRET_OPTION.sub(r"\1***", url)
    scheme = _SCHEME.match(url)
    if scheme is None:
        url = _SECRET_KEYWORD.sub(r"\1***", url)
    start = scheme.end() if scheme else 0
    if "@" in url[start:] and not url.startswith(("sqlite:", "memory:")):
        user, _, location = url[start:].rpartition("@")
        name, colon, _ = user.partition(":")
        url = url[:start] + name + (":***" if colon else "") + "@" + location
    return url


def store_location(url: str) -> str:
    """Return a URL's masked host and database, or the absolute path of a SQLite file."""
    scheme, _, location = redact_url(url).partition("?")[0].partition("://")
    if "=" in scheme:  # A libpq connection string.
        return scheme
    return os.path.abspath(location[1:]) if scheme == "sqlite" else location


def redact_text(text: str) -> str:
    """Mask every URL and connection string in a piece of text."""
    return _SECRET_KEYWORD.sub(r"\1***", _URL.sub(lambda match: redact_url(match[0]), text))

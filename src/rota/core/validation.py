"""Checks names, keys, groups, worker ids, headers and notifications (P4, X6)."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping

MAX_NAME = 255
MAX_CHANNEL_PAYLOAD = 7_000

# Control characters, and lone surrogates, because no database can store them.
_REFUSED = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def name(value: str, what: str) -> str:
    """Return a name. Raises ``TypeError`` or ``ValueError`` if it is none.

    It has 1 to 255 characters, and no control characters among them.
    """
    if not isinstance(value, str):
        raise TypeError(f"{what} must be a str, got {value!r}")
    if not value:
        raise ValueError(f"{what} must not be empty, got ''")
    if len(value) > MAX_NAME:
        raise ValueError(f"{what} must have at most {MAX_NAME} characters, got {len(value)}: {value[:40]!r}…")
    if not (value.isascii() and value.isprintable()):
        refused = _REFUSED.search(value)
        if refused:
            raise ValueError(
                f"{what} must not contain control characters or lone surrogates, got {value!r} "
                f"with {refused.group()!r} at position {refused.start()}"
            )
    return _plain(value)


def optional_name(value: str | None, what: str) -> str | None:
    """Return a name, and ``None`` for ``None``."""
    return None if value is None else name(value, what)


def headers(value: Mapping[str, str] | None) -> dict[str, str] | None:
    """Return a copy of headers, or ``None`` for none. Raises ``TypeError`` or ``ValueError`` for wrong ones."""
    if not value:
        if value is None or isinstance(value, Mapping):
            return None
        raise TypeError(f"headers must be a dict of str to str, got {value!r}")
    if not isinstance(value, Mapping):
        raise TypeError(f"headers must be a dict of str to str, got {value!r}")
    copy: dict[str, str] = {}
    for key, text in value.items():
        if not isinstance(text, str):
            raise TypeError(f"headers[{key!r}] must be a str, got {text!r}")
        if "\0" in text or not _storable(text):
            raise ValueError(f"headers[{key!r}] must not contain NUL or lone surrogates, got {text!r}")
        copy[name(key, "header name")] = _plain(text)
    return copy


def channel_payload(value: str | None) -> str | None:
    """Return the payload of a notification. Raises ``TypeError`` or ``ValueError`` if it is not accepted (X6)."""
    if value is None:
        return None
    if not isinstance(value, str):
        raise TypeError(f"payload must be a str or None, got {value!r}")
    if "\0" in value or not _storable(value):
        raise ValueError(f"payload must not contain NUL or lone surrogates, got {value[:80]!r}")
    size = len(value.encode())
    if size > MAX_CHANNEL_PAYLOAD:
        raise ValueError(f"payload must have at most {MAX_CHANNEL_PAYLOAD} bytes in UTF-8, got {size}")
    return _plain(value)


def new_worker_id() -> str:
    """Return a new worker id, made of the host, the process id and random digits."""
    # Programs that only enqueue do not need it.
    import socket

    host = _REFUSED.sub("?", socket.gethostname())[:200] or "host"
    return f"{host}-{os.getpid()}-{os.urandom(4).hex()}"


def _plain(text: str) -> str:
    """Return the same text without its own type. ``str`` would return the name of an enum member, not its value."""
    return text if type(text) is str else str.__str__(text)


def _storable(text: str) -> bool:
    if text.isascii():
        return True
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True

"""Payloads on their way into an engine and back (P1, P2, P3, T6)."""

from __future__ import annotations

from typing import Any

from rota.core.codecs import Codec, JsonCodec, from_text

JSON = JsonCodec()


class Published:
    """A text that a transport in memory keeps as it is, unlike the encoded payloads of a queue with its name (T6)."""

    __slots__ = ("event",)

    def __init__(self, event: Any) -> None:
        self.event = event


ENCODED = frozenset((str, Published))
"""The types of stored payloads that have to be decoded."""


def decode(codec: Codec, stored: Any) -> Any:
    """Return the payload of a job, or a ``PayloadError`` in its place if the codec cannot read it."""
    if type(stored) is str:
        return from_text(codec, stored)
    return stored.event if type(stored) is Published else stored

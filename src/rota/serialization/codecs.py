"""Codecs, which convert payloads and results to and from stored text."""

from __future__ import annotations

import json
import math
from typing import Any, NamedTuple, Protocol, runtime_checkable

from rota.errors import PayloadError, PayloadTooLarge
from rota.utils.exports import public
from rota.utils.generics import T
from rota.utils.validation import describe_multiple_values, is_utf8

MAX_PAYLOAD_BYTES = 1024 * 1024
MAX_DEPTH = 200  # Deeper payloads could exceed the recursion limit when a worker decodes them.

to_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":")).encode
"""Serializes trusted data compactly, without the checks of `JsonCodec`."""


@public("rota.types")
@runtime_checkable
class Codec(Protocol[T]):
    """The interface for custom payload serialization. The type parameter is the payload type."""

    def encode(self, obj: T, /) -> str:
        """Serialize a payload or result.

        Args:
            obj: The value to store.

        Returns:
            Text without NUL characters.

        Raises:
            PayloadError: If the value would not survive a round trip.
        """

    def decode(self, text: str, /) -> T:
        """Deserialize a payload or result.

        Args:
            text: The output of `encode`.

        Returns:
            The original value.
        """


@public()
class JsonCodec:
    """The default codec: strict JSON, which rejects any value that would come back different."""

    def encode(self, obj: Any) -> str:
        """Serialize a payload.

        Args:
            obj: Any nesting of dicts with string keys, lists, strings, integers, finite floats, booleans and `None`.

        Returns:
            Compact JSON text.

        Raises:
            PayloadError: For any other value, such as a tuple or NaN. The message gives its path.
        """
        return to_strict_json(obj, "payload", "dict with str keys, list, str, int, finite float, bool, None")

    def decode(self, text: str) -> Any:
        """Deserialize a payload.

        Args:
            text: JSON text.

        Returns:
            The payload.

        Raises:
            PayloadError: If the text is not valid JSON.
        """
        try:
            return json.loads(text)
        except (ValueError, RecursionError) as error:
            raise PayloadError(f"the stored text is not JSON: {error}") from error

    def __repr__(self) -> str:
        return "JsonCodec()"


JSON = JsonCodec()


class Unencoded(NamedTuple):
    """An event that an in-memory transport stores by reference instead of as text."""

    value: Any


def to_text(codec: Codec, obj: Any, limit: int) -> str:
    """Encode a value, and check that the text is storable and at most `limit` bytes long."""
    text = codec.encode(obj)
    # Messages name a codec by its class, because its repr may include a key.
    if type(text) is not str:
        raise PayloadError(f"{type(codec).__name__}.encode must return a str, got {type(text).__name__}")
    if "\0" in text or not is_utf8(text):
        raise PayloadError(f"{type(codec).__name__}.encode returned NUL or a lone surrogate, which cannot be stored")
    size = len(text.encode())
    if size > limit:
        raise PayloadTooLarge(
            f"the encoded payload is {size} bytes, but max_payload_bytes is {limit}: "
            "pass a reference to the data, or raise the limit"
        )
    return text


def decode(codec: Codec, stored: str | Unencoded) -> Any:
    """Decode a stored payload or result. Whatever the codec raises becomes a `PayloadError`."""
    if isinstance(stored, Unencoded):
        # The memory engine kept the object itself. Deliver it as is if there is no custom codec, or if it is not JSON.
        if codec is JSON or _find_problem(stored.value, MAX_DEPTH):
            return stored.value
        # Only the consumer has a codec. Give it the text that a durable engine would have stored.
        stored = JSON.encode(stored.value)
    try:
        return codec.decode(stored)
    except PayloadError:
        raise
    except Exception as cause:
        problem = f"{type(cause).__name__}: {cause}"
        raise PayloadError(f"{type(codec).__name__} cannot decode the payload: {problem}") from cause


def decode_or_error(codec: Codec, stored: str | Unencoded) -> Any:
    """Like `decode`, but return the `PayloadError`, so that one bad job cannot break a listing."""
    try:
        return decode(codec, stored)
    except PayloadError as error:
        return error


def decode_headers(text: str | None) -> dict[str, str]:
    """Parse a job's stored headers. Corrupt ones count as empty, and `headers_error` reports them."""
    headers = decode_or_error(JSON, text) if text else {}
    return headers if isinstance(headers, dict) and all(isinstance(value, str) for value in headers.values()) else {}


def headers_error(text: str | None) -> PayloadError | None:
    """Return an error if a job's stored headers are corrupt. Its payload then counts as undecodable."""
    is_corrupt = text not in (None, "", "{}") and not decode_headers(text)
    return PayloadError("the job's stored headers are corrupt: delete it and enqueue it again") if is_corrupt else None


def to_strict_json(obj: Any, label: str, accepted: str) -> str:
    """Serialize plain JSON data. The error for anything else calls it `label`, and lists the `accepted` types."""
    if problem := _find_problem(obj, MAX_DEPTH):
        raise PayloadError(f"{label}{problem}. Accepted: {accepted}")
    try:
        return to_json(obj)
    except ValueError as error:  # An integer beyond Python's limit on digits.
        raise PayloadError(f"{label}: {error}") from None


def _find_problem(value: Any, depth: int) -> str | None:
    """Describe the first value that JSON cannot represent exactly, as `"<path>: <reason>"`."""
    if isinstance(value, str):
        return None if is_utf8(value) else ": the text contains a lone surrogate"
    if isinstance(value, int) or value is None:
        return None
    if isinstance(value, float):
        return None if math.isfinite(value) else f": {value!r} is not a finite number"
    if not isinstance(value, (dict, list)):
        return f": {type(value).__name__} is not a JSON type"
    if depth == 0:
        return f": nested deeper than {MAX_DEPTH} levels, or contains itself"
    is_dict = isinstance(value, dict)
    if is_dict and type(value) is not dict and (problem := describe_multiple_values(value)):
        return f": {problem}"
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        if is_dict and not (type(key) is str and is_utf8(key)):
            return f": key {key!r} must be a plain str without lone surrogates"
        if problem := _find_problem(item, depth - 1):
            return f"[{key!r}]{problem}"
    return None

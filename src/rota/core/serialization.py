"""``TypedCodec`` stores dataclasses, msgspec Structs and pydantic models as strict JSON (P3)."""

from __future__ import annotations

from typing import Any, Generic, TypeVar

from rota.core.codecs import JsonCodec
from rota.core.conversion import converter
from rota.core.conversion.values import Misfit, name_of
from rota.errors import PayloadError

T = TypeVar("T")
_json = JsonCodec()


class TypedCodec(Generic[T]):
    """A codec for payloads of one type (P3).

    Raises ``TypeError`` for a type, or for the type of a field, that it cannot store exactly. ``encode`` and ``decode``
    raise ``PayloadError`` for values that do not fit to the annotations. A field with a default may be missing in the
    text, so that fields can be added while jobs wait.

    The results of jobs can have other types. They are stored as plain JSON, unless they would be decoded as a ``T``.
    """

    def __init__(self, type_: type[T]) -> None:
        self.type = type_
        self._converter = converter(type_, name_of(type_))
        self.for_results = ResultCodec(self)

    def encode(self, obj: T) -> str:
        """Return the JSON text of an object. Raises ``PayloadError`` with the path to a value that does not fit."""
        try:
            return _json.encode(self._converter.dump(obj))
        except Misfit as misfit:
            raise PayloadError(f"payload{misfit.path}: {misfit.text}") from misfit.__cause__
        except RecursionError:
            raise PayloadError("payload: nested too deep, or it contains itself") from None

    def decode(self, text: str) -> T:
        """Return the object of a text. Raises ``PayloadError`` with the path to a value that does not fit."""
        plain = _json.decode(text)
        try:
            value: T = self._converter.load(plain)
        except Misfit as misfit:
            raise PayloadError(f"payload{misfit.path}: {misfit.text}") from misfit.__cause__
        return value

    def __repr__(self) -> str:
        return f"TypedCodec({name_of(self.type)})"


class ResultCodec:
    """Stores the results of jobs with typed payloads: as that type, or else as plain JSON."""

    def __init__(self, typed: TypedCodec[Any]) -> None:
        self._typed = typed

    def encode(self, obj: Any) -> str:
        """Return the text of a result. Raises ``PayloadError`` if it would be decoded as something else."""
        try:
            return self._typed.encode(obj)
        except PayloadError as refusal:
            try:
                text = _json.encode(obj)
            except PayloadError:
                raise refusal from None
            if self.decode(text) != obj:
                raise PayloadError(f"result: {obj!r:.80} would come back as a {name_of(self._typed.type)}") from None
            return text

    def decode(self, text: str) -> Any:
        """Return the result of a text. Raises ``PayloadError`` for text that is not JSON."""
        try:
            return self._typed.decode(text)
        except PayloadError:
            return _json.decode(text)

    def __repr__(self) -> str:
        return f"{self._typed!r}.for_results"

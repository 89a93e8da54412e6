"""Argument conversion for a task that is known only by name. `signature` has that for the others."""

from __future__ import annotations

from typing import Any

from rota.errors import PayloadError, PayloadTooLarge
from rota.serialization.budget import FindBudget, unlimited
from rota.serialization.codecs import JSON
from rota.serialization.tags import check_size, tag, untag

Args = tuple[Any, ...]
Kwargs = dict[str, Any]


class PayloadMismatch(TypeError):
    """A job's payload does not match its task's signature. A custom validator's message may quote the payload."""


class UnknownSignature:
    """The signature of a task that is known only by name: keyword arguments and a result, all unannotated."""

    returns_value = False

    def __init__(self, task: str) -> None:
        self._task = task

    def dump(self, args: Args, kwargs: Kwargs, find_budget: FindBudget = unlimited) -> dict[str, Any]:
        """Return a copy of the keyword arguments. Raise TypeError for a value that needs an annotation."""
        if args:
            raise TypeError(f"{self._task} is not imported, so its parameter names are unknown: pass keyword arguments")
        try:
            check_size(kwargs, find_budget)
            payload: dict[str, Any] = JSON.decode(JSON.encode({name: tag(value) for name, value in kwargs.items()}))
        except PayloadTooLarge:
            raise
        except (PayloadError, RecursionError) as error:
            raise TypeError(f"{self._task} is not imported, so it takes only unannotated values: {error}") from None
        return payload

    def load_result(self, data: Any) -> Any:
        """Return the stored result with its tags resolved."""
        return untag(data)

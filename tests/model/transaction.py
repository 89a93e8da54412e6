"""Model transactions, implemented with snapshots (X1)."""

from __future__ import annotations

from collections.abc import Callable

from model.queries import Model


class ModelTransaction:
    """The subset of `EngineTransaction` that traces use."""

    def __init__(self, model: Model) -> None:
        self.model = model
        self.copies = [model.copy()]
        """Snapshots from the start of the transaction and from each open savepoint."""

    def queue(self, queue: Model) -> Model:
        return queue

    def savepoint(self, name: str) -> None:
        self.copies.append(self.model.copy())

    def release(self, name: str) -> None:
        self.copies.pop()

    def rollback_to(self, name: str) -> None:
        vars(self.model).update(vars(self.copies.pop()))

    def commit(self, then: Callable[[], None]) -> None:
        self.copies.clear()

    def rollback(self) -> None:
        if self.copies:
            vars(self.model).update(vars(self.copies[0]))
            self.copies.clear()

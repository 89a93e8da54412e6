"""Tracks where `atomic` blocks are entered, which Django does not record."""

from __future__ import annotations

import contextlib
import inspect
import sys
import weakref
from collections.abc import Collection
from contextvars import ContextVar
from types import FrameType
from typing import Any

from rota.utils.django import django_internals, finalizers


class _Entry:
    """Stands for one open block. Only its connection's `_Blocks` refers to it, so it is freed as the block exits."""

    def __init__(self, alias: str, *, is_in_generator: bool) -> None:
        self.alias = alias
        self.is_in_generator = is_in_generator


_entered: ContextVar[tuple[weakref.ref[_Entry], ...]] = ContextVar("rota_entered_atomic_blocks", default=())


class _Blocks(list[Any]):
    """Replaces a connection's list of open blocks, which `atomic` appends to as it enters and pops as it exits."""

    def __init__(self, connection: Any) -> None:
        super().__init__(django_internals.atomic_blocks(connection))
        self._alias = connection.alias
        self._entries: list[_Entry] = []

    def append(self, block: Any) -> None:
        super().append(block)
        entry = _Entry(self._alias, is_in_generator=_is_in_generator(sys._getframe(1)))  # noqa: SLF001
        self._entries.append(entry)
        _entered.set((*(each for each in _entered.get() if each()), weakref.ref(entry)))
        if entry.is_in_generator:
            finalizers.protect_while_alive(entry, self._alias)

    def pop(self, *index: Any) -> Any:
        del self._entries[-1:]  # The blocks that were open before tracking began have none.
        return super().pop(*index)

    def outlast_generators(self, abandoned: Collection[Any]) -> None:
        for block, entry in zip(reversed(self), reversed(self._entries), strict=False):
            if entry.is_in_generator and block in abandoned:
                finalizers.protect_while_alive(block, self._alias)


def track(connection: Any, **kwargs: Any) -> None:
    """Track the blocks of a connection. Django starts a new list whenever it connects, so call this each time."""
    if not isinstance(django_internals.atomic_blocks(connection), _Blocks):
        django_internals.replace_atomic_blocks(connection, _Blocks(connection))


def protect_until_generators_end(connection: Any, abandoned: Collection[Any]) -> None:
    """Keep other jobs protected from the generators that hold these blocks, which are about to be exited by force.

    Such a generator exits its block again whenever it is freed. That can be much later, because `gc.collect` does
    nothing while another thread is collecting. Its `with` statement refers to the block until then, so the protection
    lasts as long as the block object does.
    """
    if isinstance(open_blocks := django_internals.atomic_blocks(connection), _Blocks):
        open_blocks.outlast_generators(abandoned)


def forget_entered() -> None:
    """Hide the blocks that are open now from `find_entered`, in the current context."""
    _entered.set(())


def find_entered() -> str | None:
    """Return the alias of an open block that the caller has entered, or the code that it runs on behalf of.

    That code may be in another thread, as with `async_to_sync`. Blocks of concurrent threads and tasks do not count.
    """
    return next((entry.alias for each in _entered.get() if (entry := each())), None)


def _is_in_generator(frame: FrameType | None) -> bool:
    """Return whether a generator is on the stack, other than a `@contextmanager`, which a `with` statement will end."""
    while frame is not None:
        caller = frame.f_back
        if frame.f_code.co_flags & inspect.CO_GENERATOR and not (caller and caller.f_globals is vars(contextlib)):
            return True
        frame = caller
    return False

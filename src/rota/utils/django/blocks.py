"""Tracks where `atomic` blocks are entered, which Django does not record."""

from __future__ import annotations

import contextlib
import inspect
import sys
import weakref
from contextvars import ContextVar
from types import FrameType
from typing import Any

from rota.utils.django import django_internals, finalizers


class _Entry:
    """Stands for one open block. Only its connection's `_Blocks` refers to it, so it is freed as the block exits.

    Attributes:
        generator_id: Identifies the generator that entered the block, if one did, without keeping it alive.
    """

    def __init__(self, alias: str, generator_id: int | None) -> None:
        self.alias = alias
        self.generator_id = generator_id


_entered: ContextVar[tuple[weakref.ref[_Entry], ...]] = ContextVar("rota_entered_atomic_blocks", default=())


class _Blocks(list[Any]):
    """Replaces a connection's list of open blocks, which `atomic` appends to as it enters and pops as it exits."""

    def __init__(self, connection: Any) -> None:
        super().__init__(django_internals.atomic_blocks(connection))
        self._alias = connection.alias
        self._entries: list[_Entry] = []

    def append(self, block: Any) -> None:
        super().append(block)
        self._entries.append(entry := _Entry(self._alias, _running_generator_id()))
        _entered.set((*(each for each in _entered.get() if each()), weakref.ref(entry)))
        if entry.generator_id is not None:
            finalizers.protect_while_alive(entry, self._alias)

    def pop(self, *index: Any) -> Any:
        # The blocks that were open before tracking began have no entry.
        generator_id = self._entries[-1].generator_id if self._entries else None
        if generator_id is not None and generator_id != _running_generator_id():
            # A guard or an enclosing `atomic` is exiting a suspended generator's block. That generator will exit it
            # again whenever it is freed, which can be much later: even `gc.collect` does nothing while another thread
            # is collecting. Until then, its `with` statement keeps the block object alive.
            finalizers.protect_while_alive(self[-1], self._alias)
        del self._entries[-1:]
        return super().pop(*index)


def track(connection: Any, **kwargs: Any) -> None:
    """Track the blocks of a connection. Django starts a new list whenever it connects, so call this each time."""
    if not isinstance(django_internals.atomic_blocks(connection), _Blocks):
        django_internals.replace_atomic_blocks(connection, _Blocks(connection))


def forget_entered() -> None:
    """Hide the blocks that are open now from `find_entered`, in the current context."""
    _entered.set(())


def find_entered() -> str | None:
    """Return the alias of an open block that the caller has entered, or the code that it runs on behalf of.

    That code may be in another thread, as with `async_to_sync`. Blocks of concurrent threads and tasks do not count.
    """
    return next((entry.alias for each in _entered.get() if (entry := each())), None)


def _running_generator_id() -> int | None:
    """Identify the innermost generator on the stack, other than a `@contextmanager`, which a `with` will end."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001
    while frame is not None:
        caller = frame.f_back
        if frame.f_code.co_flags & inspect.CO_GENERATOR and not (caller and caller.f_globals is vars(contextlib)):
            return id(frame.f_generator)
        frame = caller
    return None

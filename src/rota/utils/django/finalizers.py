"""Keeps a generator that the garbage collector ends from using the connections of the job that it interrupts.

The collector runs in whichever thread happens to allocate, and Django looks connections up by thread. So a generator
that was abandoned inside `atomic` would roll back the block of an unrelated job, run its `finally` clauses in that
job's transaction, or deadlock on a connection that is in the middle of a commit.

Holding on to such generators until their jobs end would not do. A loop that ends with `break` relies on its generator
being freed at once, and the rest of its job would otherwise run inside the block.

Instead, while any generator holds a block, a collection sees stand-ins for its thread's connections. Exiting a block on
one does nothing, and a query raises. The real block stays open, and its own job's `TransactionGuard` rolls it back.
"""

from __future__ import annotations

import gc
import sys
import threading
import weakref
from typing import Any, NoReturn

from rota.utils.event_loops import is_on_event_loop
from rota.utils.garbage import is_own_turn


class _ThreadState(threading.local):
    def __init__(self) -> None:
        self.stand_ins: dict[str, Any] = {}
        self.hidden: dict[str, Any] = {}
        """The real connection for each alias during a collection, or None if the thread has none."""


_thread = _ThreadState()
_aliases: dict[weakref.ref[Any], str] = {}


def protect_while_alive(block: object, alias: str) -> None:
    """Protect every thread's connection to a database, for as long as the object that stands for a block exists."""
    _aliases[weakref.ref(block, _aliases.pop)] = alias
    _subscribe()


def _subscribe() -> None:
    if _aliases and _on_collection not in gc.callbacks:
        gc.callbacks.append(_on_collection)


def _on_collection(phase: str, info: object) -> None:
    if phase == "start":
        # Django refuses queries on an event loop. A guard collects on purpose, to end its own job's generators.
        if _aliases and not (_thread.hidden or is_on_event_loop() or is_own_turn()):
            _hide_connections(set(_aliases.copy().values()))
        return
    _restore_connections()
    # Python ignores exceptions in these callbacks, even a `KeyboardInterrupt`, so stay no longer than needed. Removing
    # any but the last would make Python skip the next one.
    if not _aliases and gc.callbacks[-1] is _on_collection:
        gc.callbacks.remove(_on_collection)
        _subscribe()  # In case a generator has just entered a block.


def _hide_connections(aliases: set[str]) -> None:
    connections = sys.modules["django.db"].connections
    real = {each.alias: each for each in connections.all(initialized_only=True)}
    for alias in aliases.intersection(connections):  # A test may have removed a database.
        if alias not in _thread.stand_ins:
            _thread.stand_ins[alias] = _new_stand_in(connections, alias)
        _thread.hidden[alias] = real.get(alias)
        connections[alias] = _thread.stand_ins[alias]


def _restore_connections() -> None:
    connections = sys.modules["django.db"].connections
    while _thread.hidden:
        alias, connection = _thread.hidden.popitem()
        if connection is None:
            del connections[alias]
        else:
            connections[alias] = connection


def _new_stand_in(connections: Any, alias: str) -> Any:
    def refuse() -> NoReturn:
        raise RuntimeError(
            f"the garbage collector ran a finalizer that uses the database {alias!r}, in the middle of unrelated code: "
            "close the generator or object before its task ends"
        )

    stand_in = connections.create_connection(alias)
    stand_in.connect = refuse
    stand_in.commit = stand_in.rollback = stand_in.set_autocommit = lambda *args, **kwargs: None
    return stand_in

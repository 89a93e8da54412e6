"""Remembers what the open `atomic` blocks have changed in a store, and forgets it when they commit or roll back.

Django reports no rollbacks, but it drops the commit hooks that a rollback undoes. So a write leaves a hook that does
nothing, and its changes count for as long as Django still has that hook.
"""

from __future__ import annotations

import weakref
from collections import defaultdict
from functools import partial
from typing import Any

from django.db import connections

from rota.client.stores import Store
from rota.client.subjects import Subjects
from rota.contrib.django import testing
from rota.utils.django import django_internals

type _Journals = weakref.WeakValueDictionary[tuple[int, str], Journal]

# Only its hooks keep a journal alive, so these are empty unless some thread has uncommitted writes. A key has the `id`
# of its connection, which would otherwise never be freed if it was abandoned inside a block.
_joined: _Journals = weakref.WeakValueDictionary()
_postponed: _Journals = weakref.WeakValueDictionary()


class Journal:
    """The uncommitted writes of one connection to one store: either the joined ones, or the postponed ones."""

    def __init__(self, connection: Any, is_joined: bool) -> None:
        self.connection = connection
        self.is_joined = is_joined
        self._changed: list[set[Any]] = [set() for _ in Subjects._fields]
        self.changed = Subjects._make(self._changed)
        self._segments: list[_Segment] = []

    @property
    def has_followed(self) -> bool:
        """Whether any of the writes has followed the block by itself, rather than through `tx=`."""
        return self._segments[-1].has_followed

    @property
    def is_doomed(self) -> bool:
        """Whether a block that is marked for rollback has all of the writes. Django allows no query until it ends."""
        return self._segments[0].is_doomed(self.connection)

    def begin_write(self, *, follows: bool) -> None:
        """Prepare for `add`. Anything that can fail does so here, before the write has an effect."""
        is_open = self.refresh()
        if not is_open or self._segments[-1].savepoints != django_internals.count_savepoints(self.connection):
            self._segments.append(_Segment(self, has_followed=is_open and self.has_followed))
        self._segments[-1].has_followed |= follows

    def add(self, subjects: Subjects) -> None:
        """Record what the write has changed."""
        for field, names in enumerate(subjects):
            if names and not (known := self._changed[field]).issuperset(names):
                new = set(names) - known
                known |= new
                self._segments[-1].added[field] |= new

    def refresh(self) -> bool:
        """Forget the writes that have been committed or rolled back, and return whether any are left."""
        while self._segments and not self._segments[-1].is_open(self.connection):
            for field, names in self._segments.pop().added.items():
                self._changed[field] -= names
        return bool(self._segments)


class _Segment:
    """Consecutive writes with no savepoint between them. They can only be undone together, so they share a hook."""

    def __init__(self, journal: Journal, *, has_followed: bool) -> None:
        connection = journal.connection
        self.has_followed = has_followed
        self.savepoints = django_internals.count_savepoints(connection)
        self.added = defaultdict[int, set[Any]](set)
        """The subjects that no earlier segment has, by the index of their field."""
        # With autocommit off, Django keeps hooks after their block, so we also need to know the outermost block.
        self._outermost = _outermost_savepoint(connection)
        # A rollback removes only later hooks, so this one keeps its position.
        self._position = len(django_internals.commit_hooks(connection))
        self._hook = weakref.ref(testing.on_own_commit(connection, partial(_keep_alive, journal)))

    def is_open(self, connection: Any) -> bool:
        if not connection.in_atomic_block or self._outermost != _outermost_savepoint(connection):
            return False
        hooks = django_internals.commit_hooks(connection)
        return self._position < len(hooks) and django_internals.callback_of(hooks[self._position]) is self._hook()

    def is_doomed(self, connection: Any) -> bool:
        if not connection.get_rollback():
            return False
        # A block without a savepoint passes its rollback on to the enclosing one.
        savepoint = next(filter(None, reversed(django_internals.savepoint_ids(connection))), None)
        return savepoint is None or django_internals.is_undone_by(connection, self._position, savepoint)


def begin_write(connection: Any, store: Store, *, is_joined: bool, follows: bool = True) -> Journal:
    """Return the journal for a write that a connection's open block is about to make."""
    journals, key = _joined if is_joined else _postponed, (id(connection), store.session.engine.store_id)
    if (journal := journals.get(key)) is None:
        journal = journals[key] = Journal(connection, is_joined)
    journal.begin_write(follows=follows)
    return journal


def may_exist() -> bool:
    """Return False if no thread has uncommitted writes. This is much cheaper than finding the caller's connections."""
    return bool(_joined or _postponed)


def may_have_postponed() -> bool:
    """Like `may_exist`, for postponed writes only."""
    return bool(_postponed)


def is_any_open() -> bool:
    """A stricter `may_exist`. It ignores a journal whose dropped hooks are still referred to, as by a traceback."""
    return may_exist() and any(each.connection.in_atomic_block for each in (*_joined.values(), *_postponed.values()))


def find(store: Store) -> list[Journal]:
    """Return the caller's journals that have uncommitted writes to a store, in the order of `DATABASES`."""
    store_id = store.session.engine.store_id
    return [
        journal
        for connection in connections.all(initialized_only=True)
        for journals in (_joined, _postponed)
        if (journal := journals.get((id(connection), store_id))) and journal.refresh()
    ]


def _keep_alive(journal: Journal) -> None:
    """Do nothing but refer to the journal."""


def _outermost_savepoint(connection: Any) -> str | None:
    if django_internals.commits_on_exit(connection):
        return None
    return next(iter(django_internals.savepoint_ids(connection)), None)

"""Which store an app uses, given the apps that include it and any test that has replaced the store."""

from __future__ import annotations

import threading
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Self

from rota.client.running_app import running_app
from rota.tasks.lazy_store import LazyStore
from rota.tasks.transactions import EagerRunner


class AppTree:
    """An app's place in the tree that `App.include` builds. Every app in a tree uses the root's store.

    A library may be included by several apps, and then has several roots.

    Attributes:
        own_binding: The store that this app was configured with. `binding` is the one that it uses.
        parents: The apps that include this one.
        eager: Set inside `App.testing(eager=True)`.
    """

    def __init__(self, binding: LazyStore) -> None:
        self.own_binding = binding
        self.parents: list[Self] = []
        self.eager: EagerRunner | None = None
        self.is_under_test = False
        self._included: list[Self] = []
        self._test_lock = threading.RLock()

    def walk(self) -> Iterator[Self]:
        """Yield this app and everything that it includes."""
        yield self
        for app in self._included:
            yield from app.walk()

    def roots(self) -> list[Self]:
        """Return the top-level apps that include this one, or this one itself."""
        return list(dict.fromkeys(root for parent in self.parents for root in parent.roots())) or [self]

    @property
    def root(self) -> Self:
        """The app whose store this one uses: of several, the one that runs the current job or is under test.

        Raises:
            RuntimeError: If that leaves several apps with different stores.
        """
        if not self.parents:
            return self
        roots = self.roots()
        running = running_app.get()
        for root in roots:
            if root is running:
                return root
        first, *others = [root for root in roots if root.is_under_test] or roots
        if all(first.own_binding.has_same_store(other.own_binding) for other in others):
            return first
        apps = " and ".join(f"{root} ({root.own_binding})" for root in roots)
        raise RuntimeError(
            f"{self} is included by apps with different stores, {apps}: choose one with "
            "app.enqueue_many([task.item(...)]), or give them the same store"
        )

    @property
    def binding(self) -> LazyStore:
        """The store in use."""
        return self.root.own_binding

    @binding.setter
    def binding(self, binding: LazyStore) -> None:
        self.root.own_binding = binding

    def has_opened(self, store_id: str) -> bool:
        """Return whether this app's own store is open, and is that one."""
        return self.own_binding.is_open_on(store_id)

    def replace_store(self, binding: LazyStore) -> None:
        """Use a test's store until `under_test` ends, and refuse writes to the others that these apps have opened."""
        for app in self.root.walk():
            app.own_binding.stand_in.store_id = binding.store.session.engine.store_id
        self.binding = binding

    @contextmanager
    def under_test(self) -> Generator[None]:
        """Reserve the app for a test in this thread, and restore its store afterwards."""
        root = self.root
        if not self._test_lock.acquire(blocking=False):
            raise RuntimeError(
                "another thread is inside `with app.testing()`, which replaces the store for all threads: run these "
                "tests one after another, or in separate processes as `pytest -n` does"
            )
        previous = root.own_binding, root.eager, self.is_under_test
        stand_ins = [(each.own_binding.stand_in, each.own_binding.stand_in.store_id) for each in root.walk()]
        self.is_under_test = True
        try:
            yield
        finally:
            root.own_binding, root.eager, self.is_under_test = previous
            for stand_in, store_id in stand_ins:
                stand_in.store_id = store_id
            self._test_lock.release()

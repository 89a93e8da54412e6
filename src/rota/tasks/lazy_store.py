"""An app's store, opened on first use."""

from __future__ import annotations

import os
import pickle
import re
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from rota.client.urls import StoreUrl, store_id
from rota.errors import EngineUnavailable
from rota.serialization.budget import Budget
from rota.serialization.codecs import MAX_PAYLOAD_BYTES, Codec, budget_for
from rota.utils.deferred_logs import defer_logs
from rota.utils.forks import ProcessLocal
from rota.utils.imports import LazyModule
from rota.utils.redaction import redact_url
from rota.utils.threads import to_thread

if TYPE_CHECKING:
    from rota.client import connect, stores
    from rota.client._sync.queue import Queue
    from rota.client.stores import Store
else:
    connect = LazyModule("rota.client.connect")
    stores = LazyModule("rota.client.stores")

PAYLOAD_OPTIONS = ("codec", "max_payload_bytes")
"""The options of `rota.open` that belong to the app. The others describe one store's connection."""
_NAMESPACE_OPTIONS = ("schema", "prefix", "global_keyprefix")


class PortableStore(NamedTuple):
    """What a child process needs in order to open its parent's store."""

    arguments: dict[str, bytes | None]
    """The pickled arguments of `rota.open`. None marks one that cannot be pickled, such as a Redis client."""
    is_durable: bool


@dataclass
class StandIn:
    """The store that `App.testing` has put in the place of an app's own, if any."""

    store_id: str | None = None


class LazyStore:
    """The arguments of `rota.open`, or a store that is already open. Thread-safe.

    Attributes:
        opened: The store, if it is open.
        stand_in: Shared by all the bindings that an app has had, because their handles outlive them.
        variable_advice: How to make the app use `ROTA_URL`.
    """

    variable_advice = "call rota.App() without a URL"

    def __init__(self, target: Any, **options: Any) -> None:
        self.opened = stores.Store(target.session) if _is_store(target) else None
        if self.opened is None:
            _check_target(target)
        elif options:
            raise TypeError(f"the store is already open, so {min(options)}= has no effect: pass it to rota.open()")
        self._target = StoreUrl.of(target if self.opened is None else None)
        self._options = options if self.opened is None else self.address[1]
        self._owns_store = self.opened is None
        self.stand_in = StandIn()
        self._queues: dict[tuple[Any, ...], Queue] = {}
        self._earlier_transports: frozenset[str] = frozenset()
        self._lock = ProcessLocal(threading.Lock)

    @property
    def store(self) -> Store:
        """The store, which is opened if necessary."""
        if self.opened is not None:
            return self.opened
        # A log handler that enqueues needs this store, and would wait for the lock that its own thread holds.
        with defer_logs(), self._lock.get():
            if self.opened is None:
                # No variable holds the address, because error trackers would upload it.
                store = connect.open(self.location, **self.address[1])
                if store.session.engine.durable:
                    store.session.is_replaced = self._replacement_check(store.session.engine.store_id)
                self.opened = store
            return self.opened

    def _replacement_check(self, opened_id: str) -> Callable[[], bool]:
        """Return the `OpenStore.is_replaced` of the store that has just been opened."""
        stand_in = self.stand_in  # A reference to `self` would form a cycle, and keep a dropped store's connections.
        return lambda: stand_in.store_id not in (None, opened_id)

    async def open(self) -> Store:
        """Return the store, opening it without blocking the event loop."""
        return await to_thread(lambda: self.store) if self.opened is None else self.store

    @property
    def location(self) -> StoreUrl:
        """Where the store is."""
        return self._configured_location() if self.opened is None else self.opened.session.location

    @property
    def address(self) -> tuple[Any, dict[str, Any]]:
        """The URL or Redis client, and the other arguments of `rota.open`. These may contain a password."""
        if self.opened is None:
            return self.location.resolve(), self._configured_options()
        session = self.opened.session
        target, options = session.address
        return target, options | {"codec": session.codec, "max_payload_bytes": session.max_payload_bytes}

    @property
    def transports(self) -> frozenset[str]:
        """The names of the transports that the app has opened, on this store or on one that it had before."""
        return self._earlier_transports.union(self.opened.session.transports if self.opened else ())

    def payload_budget(self) -> Budget:
        """Return how large a value may be before the store's codec gets it. This does not open the store."""
        if self.opened is not None:
            return self.opened.session.payload_budget()
        options = self._configured_options()
        return budget_for(options.get("codec"), options.get("max_payload_bytes", MAX_PAYLOAD_BYTES))

    def _configured_location(self) -> StoreUrl:
        return self._target

    def _configured_options(self) -> dict[str, Any]:
        return self._options

    def moved_to(self, target: Any, **options: Any) -> LazyStore:
        """Return the same app's binding for another store. It inherits the `PAYLOAD_OPTIONS`, unless it is open."""
        kept = {name: value for name, value in self._configured_options().items() if name in PAYLOAD_OPTIONS}
        successor = LazyStore(target, **options if _is_store(target) else kept | options)
        successor.stand_in = self.stand_in
        successor._earlier_transports = self.transports
        if successor.opened is not None and successor.opened.session.codec is None:
            # A test's store in memory may lack the codec, but the app must still have it at the next `bind`.
            successor._options = successor._options | {"codec": kept.get("codec")}
        return successor

    def check_dropped_options(self, successor: LazyStore) -> None:
        """Refuse a store that would keep payloads in clear, or that may be another environment's."""
        own, (target, options) = self._configured_options(), successor.address
        if successor.opened is not None:
            if own.get("codec") and not options["codec"] and successor.opened.session.engine.durable:
                raise TypeError(
                    f"the open store {successor} lacks the app's codec, {type(own['codec']).__name__}: pass it to "
                    "rota.open(..., codec=...)"
                )
        elif options.keys().isdisjoint(_NAMESPACE_OPTIONS):
            for name in own.keys() & _NAMESPACE_OPTIONS:
                # Carrying the option over instead would move an app that has been working away from its jobs.
                if _selects_another_store(target, options, name, own[name]):
                    default = "schema=rota" if name == "schema" else "prefix=rota:"
                    raise ValueError(
                        f"the app's {name} does not carry over to {successor}: add {name}={own[name]} to that URL or "
                        f"to bind(). If this has run without it before, add {default} to keep the jobs that it stored"
                    )

    def queue(self, name: str, **options: Any) -> Queue:
        """Return a queue handle. Handles are reused, because each one stores its options when it is first used."""
        store, key = self.store, (name, *options.items())
        if (queue := self._queues.get(key)) is None:
            queue = self._queues.setdefault(key, store.queue(name, **options))
        return queue

    def is_open_on(self, other_id: str) -> bool:
        """Return whether this binding has opened the store with that ID."""
        return self.opened is not None and self.opened.session.engine.store_id == other_id

    def has_same_store(self, other: LazyStore) -> bool:
        """Return whether both bindings lead to the same jobs."""
        if self.opened is not None and other.opened is not None:
            return self.opened.session.engine.store_id == other.opened.session.engine.store_id
        (target, options), (other_target, other_options) = self.address, other.address
        is_private = re.match(r"memory://($|\?)", str(target))
        is_same_namespace = all(options.get(name) == other_options.get(name) for name in ("schema", "prefix"))
        return target == other_target and is_same_namespace and not is_private

    def portable(self) -> PortableStore:
        """Describe the store for a child process, which passes the description to `in_child`."""
        session = self.store.session
        target, _ = session.portable_address()
        arguments = {name: _try_pickle(value) for name, value in self.address[1].items()}
        arguments["target"] = pickle.dumps(target) if isinstance(target, str) else None
        return PortableStore(arguments, session.engine.durable)

    def in_child(self, parent: PortableStore) -> LazyStore:
        """Return the binding for a child process, given that importing the app there has created this one.

        The parent may have been rebound since its own import, so its arguments win. Those that could not be pickled are
        taken from this binding.
        """
        target, options = self.address
        imported = options | {"target": None if isinstance(target, str) else target}
        arguments = {
            name: imported.get(name) if pickled is None else pickle.loads(pickled)
            for name, pickled in parent.arguments.items()
        }
        if not parent.is_durable:
            return _UnreachableStore("cannot use a store in memory", arguments["codec"])
        for name, pickled in parent.arguments.items():
            if pickled is None and arguments[name] is None:
                what = "Redis client" if name == "target" else name
                reason = f"cannot be sent the store's {what}: pass it to rota.App(...) at the top level of a module"
                return _UnreachableStore(reason, arguments["codec"])
        return LazyStore(**arguments)

    def close(self) -> None:
        """Close the store if this binding opened it. The next use opens it again."""
        if self._owns_store and (opened := self._detach()) is not None:
            opened.close()

    def _detach(self) -> Store | None:
        """Forget the open store, and return it."""
        with self._lock.get():
            self._earlier_transports = self.transports
            opened, self.opened, self._queues = self.opened, None, {}
        return opened

    def __str__(self) -> str:
        target, _ = self.address
        return redact_url(target) if isinstance(target, str) else "a Redis client"


class _UnreachableStore(LazyStore):
    """Fails on first use, so that tasks that never touch the store can still run in a child process."""

    def __init__(self, reason: str, codec: Codec | None) -> None:
        super().__init__("memory://", codec=codec)
        self._reason = reason

    @property
    def store(self) -> Store:
        raise RuntimeError(f"this task runs in another process, which {self._reason}")


def _selects_another_store(target: Any, options: dict[str, Any], name: str, value: object) -> bool:
    """Return whether adding an option to these arguments of `rota.open` would lead to other jobs."""
    try:
        return store_id(target, options | {name: value}) != store_id(target, options)
    except TypeError, ValueError, EngineUnavailable:
        return False  # The engine has no such option, or the URL sets its own value.


def _is_store(target: object) -> bool:
    return not isinstance(target, str | StoreUrl | None) and isinstance(target, stores.StoreView)


def _check_target(target: object) -> None:
    is_redis_client = hasattr(target, "execute_command")
    if not isinstance(target, str | StoreUrl | None) and not is_redis_client:
        fix = 'write f"sqlite:///{path}"' if isinstance(target, os.PathLike) else "pass the URL as a string"
        # Name only the type, because a value such as a dict of settings can hold a password.
        raise TypeError(f"store must be a URL, an open store or a Redis client, got {type(target).__name__}: {fix}")


def _try_pickle(value: object) -> bytes | None:
    try:
        return pickle.dumps(value)
    except pickle.PicklingError, TypeError, AttributeError:
        return None

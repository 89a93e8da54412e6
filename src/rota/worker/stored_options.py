"""Keeps a queue's stored options equal to those that the app declares."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from rota.client.open_store import OpenStore
from rota.engines.protocol import Calls, QueueEngine
from rota.model import rates
from rota.model.rows import LimitRow, QueueOptions
from rota.worker.config import QueueConfig
from rota.worker.observability.logs import ERROR, WARNING, log
from rota.worker.pacer import Pacer


class StoredOptions:
    """Stores one queue's options at start-up, and again if the store loses them."""

    def __init__(self, config: QueueConfig, engine: QueueEngine, session: OpenStore, is_transport: bool) -> None:
        self.conflict: str | None = None
        """Why the declared options cannot be stored, and the fix. Meanwhile the queue is not served."""
        self.is_stored = False
        self.is_ordered = bool(config.fixed_options.get("ordered"))
        """Whether the app declares the queue as ordered, or `read` last found it so, as for a transport."""
        self.pacer = Pacer()
        """Follows the stored rates."""
        self._config = config
        self._engine = engine
        self._session = session
        self._is_transport = is_transport
        self._shared_limits: list[LimitRow] = []
        self._unrestored: dict[str, Any] = {}

    def read(self) -> Calls[QueueOptions]:
        """Return the stored options, and remember `ordered` for a shutdown, when the store may be down."""
        is_settled = self.is_stored or not self._config.mutable_options
        stored: QueueOptions = yield self._engine.options, ()
        shared: list[LimitRow] = (yield self._session.engine.limits, ()) if stored.limits else []
        if is_settled:
            self.pacer.set_rates([stored.rate, *(limit.rate for limit in shared if limit.name in stored.limits)])
        self.is_ordered = stored.ordered or bool(self._config.fixed_options.get("ordered"))
        return stored

    def store(self) -> None:
        """Store the queue options that the app declares, and warn about any that replace an operator's."""
        self._declare_transport()
        if not self._config.mutable_options and not self._config.fixed_options:
            return
        stored, defaults = self._engine.options()._asdict(), QueueOptions()._asdict()
        changes = {name: value for name, value in self._config.mutable_options.items() if value != stored[name]}
        if changes or self._config.fixed_options:
            self._engine.configure(changes)  # A handle's first write also stores its fixed options.
        self.is_stored = True
        for name, value in changes.items():
            if stored[name] != defaults[name] and not rates.adds_default_burst(name, stored[name], value):
                old, new = rates.as_written(name, stored[name]), rates.as_written(name, value)
                log(WARNING, "queue_option_changed", queue=self._config.name, option=name, old=old, new=new)
        if names := self._config.mutable_options.get("limits"):
            self._shared_limits = [limit for limit in self._session.engine.limits() if limit.name in names]
        self.pacer.set_rates([(stored | changes)["rate"], *(limit.rate for limit in self._shared_limits)])

    def _declare_transport(self) -> None:
        """Make the queue a transport if the app has opened one. Plain jobs prevent that, and are served meanwhile."""
        if self._is_transport:
            with suppress(ValueError):
                self._session.engine.queue(self._config.name, {"transport": True}).for_worker().configure({})
                self.is_ordered = True

    def restore(self) -> None:
        """Store the declared options and shared limits that the store has lost. Those that it has are left alone."""
        engine = self._session.engine
        for limit in self._shared_limits:
            if limit.name is not None and all(other.name != limit.name for other in engine.limits()):
                engine.define_limit(limit.name, limit.max_running, limit.rate)
        self._declare_transport()
        # The fixed options come first, because storing any option creates the queue.
        for declared in (self._config.fixed_options, self._config.mutable_options):
            try:
                self._store_missing(declared)
            except ValueError as error:
                log(ERROR, "restore_failed", queue=self._config.name, error=error)
                self._unrestored |= declared

    def retry_restore(self) -> None:
        """Try the refused options again, one by one: `ordered` only needs an empty queue, but `partitions` is final."""
        if not self.is_ordered:
            self._declare_transport()
        for name in list(self._unrestored):
            with suppress(ValueError):
                self._store_missing({name: self._unrestored[name]})
                del self._unrestored[name]

    def _store_missing(self, declared: dict[str, Any]) -> None:
        stored, defaults = self._engine.options()._asdict(), QueueOptions()._asdict()
        if missing := {name: value for name, value in declared.items() if stored[name] == defaults[name] != value}:
            self._engine.configure(missing)

"""The store's lock, and how operations run under it."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count

from rota.engines.base.mutex import Mutex
from rota.engines.memory.state import StoreState
from rota.engines.memory.writes import WriteSet, unlock
from rota.errors import EngineBusy, StoreClosed
from rota.utils import forks
from rota.utils.clock import monotonic
from rota.utils.event_loops import is_on_event_loop
from rota.utils.notifier import ChannelQueue, Notifier

MUTEX_TIMEOUT = 30.0
# How long an operation waits for a job, key or schedule that an open transaction has locked.
BUSY_TIMEOUT = 1.0
ASYNC_BUSY_TIMEOUT = 5.0
RETRY_INTERVAL = 0.005

_database_ids = count(1)


class Database:
    """The state, clock and lock shared by all engines that open the same `memory://name`."""

    def __init__(self, name: str | None, clock: Callable[[], int]) -> None:
        self.id = next(_database_ids)
        self.name = name
        self.clock = clock
        self.state = StoreState()
        self.mutex = Mutex()
        self.notifier = Notifier()
        self.subscriptions: dict[ChannelQueue, None] = {}
        self.open_engines: set[int] = set()
        forks.watch(self)

    def notify(self, channel: str, payload: str | None) -> None:
        """Deliver a notification to a channel's subscribers."""
        for subscription in list(self.subscriptions):
            if subscription.channel == channel:
                subscription.put(payload)

    def before_fork(self, deadline: float) -> None:
        """Wait for the current operation, so that the child gets a consistent copy."""
        self.mutex.before_fork(deadline)

    def after_fork(self, *, child: bool) -> None:
        """Release the lock. A child also drops its parent's waiters and transactions, and notes its jobs."""
        self.mutex.after_fork(child=child)
        if child:
            self.notifier.drop_waiters()
            unlock(self.state, self.state.locks)
            for queue in self.state.queues.values():
                queue.inherited = {job.id for job in queue.jobs.values() if job.finished_at is None}


@dataclass(slots=True)
class Connection:
    """An engine's access to its database, either in autocommit mode or within a transaction."""

    database: Database
    url: str
    engine_id: int
    transaction: WriteSet | None = None
    """The innermost open savepoint, or else the transaction itself."""

    def run[*Ts, T](self, operation: Callable[[StoreState, *Ts], T], *args: *Ts) -> T:
        """Call `operation(store, *args)` under the lock, retrying briefly while a transaction blocks it."""
        forks.check()
        deadline = None
        while True:
            try:
                return self.database.mutex.run(MUTEX_TIMEOUT, self._call, operation, args)
            except EngineBusy as error:
                deadline = deadline or monotonic() + BUSY_TIMEOUT
                # The transaction may belong to another task on this event loop, so leave the wait to `call_async`.
                if not error.job_locked or is_on_event_loop() or monotonic() >= deadline:
                    raise
            time.sleep(RETRY_INTERVAL)

    def stage[*Ts, T](self, operation: Callable[[WriteSet, *Ts], T], *args: *Ts) -> T:
        """Like `run`, for an operation that stages its changes. They take effect only if it returns."""

        def run_atomically(store: StoreState) -> T:
            writes = WriteSet(store, parent=self.transaction)
            result = operation(writes, *args)
            writes.commit()
            return result

        return self.run(run_atomically)

    def _call[*Ts, T](self, operation: Callable[[StoreState, *Ts], T], args: tuple[*Ts]) -> T:
        state = self.database.state
        if self.engine_id not in self.database.open_engines:
            raise StoreClosed(f"{self.url} is closed: open the store again")
        state.now = self.database.clock()
        return operation(state, *args)


async def call_async[**P, T](operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run an operation directly on the event loop. This is faster than a thread, and works in Pyodide."""
    import asyncio  # Imported on use, to keep startup fast for sync programs.

    deadline = monotonic() + ASYNC_BUSY_TIMEOUT
    while True:
        try:
            return operation(*args, **kwargs)
        except EngineBusy:
            if monotonic() >= deadline:
                raise
        await asyncio.sleep(RETRY_INTERVAL)

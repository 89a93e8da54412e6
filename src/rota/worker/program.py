"""Runs the tasks of an app: until it is stopped, or step by step in tests."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Callable
from contextlib import closing, nullcontext, suppress
from typing import TYPE_CHECKING, Any

from rota.client._sync.store import Store
from rota.core import forks, units, validation
from rota.core.units import Duration
from rota.tasks.registry import Registry
from rota.tasks.resources import aopen_resources
from rota.worker import loops
from rota.worker.chores import make_chores
from rota.worker.handlers import QueueHandlers, find_handlers
from rota.worker.health import WorkerHealth
from rota.worker.logs import ERROR, WARNING, log
from rota.worker.opening import open_store
from rota.worker.runtime import Order, Runtime
from rota.worker.signals import StopSignals
from rota.worker.stepping import Stepper

if TYPE_CHECKING:
    from rota.worker.probes import Probes


class Program:
    """The worker of an app. ``rota.App`` describes its methods."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self.stopped_by: tuple[int, ...] = ()
        """The numbers of the signals that stopped the last run."""
        self._worker_id = validation.new_worker_id()
        self._runtime: Runtime | None = None
        self._give_up: Callable[[], None] | None = None
        """Cancels the functions of resources, while they are open."""
        self._stepper: Stepper | None = None
        self._probes: Probes | None = None
        self._lock = threading.Lock()
        # From the moment at which a run begins to open its store until it has ended.
        self.is_running = False
        self._is_stopped = False
        self._has_run = False
        _programs.add(self)

    # -- Run -----------------------------------------------------------------------------------------------------------

    async def arun(self, **options: Any) -> None:
        """Do what ``work`` does, and log its error: a server may await the task of its worker only when it ends."""
        try:
            await self.work(is_guest=True, **options)
        except Exception as error:
            log(ERROR, "worker_failed", error, error=type(error).__name__)
            raise

    async def work(
        self,
        *,
        signals: bool,
        health: int | str | None,
        grace: Duration | None,
        worker_id: str | None,
        is_guest: bool = False,
    ) -> None:
        """Work on the running event loop, which may belong to another program."""
        loops.check_not_importing()
        seconds = None if grace is None else units.seconds(units.not_negative(grace, "grace"))
        stop_signals = StopSignals(is_guest=is_guest)
        with self._lock:
            if self.is_running:
                raise RuntimeError("the worker of this app is running already")
            self._close()
            self.is_running = self._has_run = True
            self._worker_id = validation.optional_name(worker_id, "worker_id") or self._worker_id
        try:
            self._registry.import_modules()
            # This checks the tasks, too.
            queues = find_handlers(self._registry, self._registry.binding.opened)
            if not queues:
                raise RuntimeError("this app has no tasks: decorate functions with @app.task, or name their modules")
            with stop_signals if signals else nullcontext(), self._serve(health, queues):
                store = await open_store(self._registry.binding, lambda: self._is_stopped or bool(stop_signals.numbers))
                if store is not None:
                    await self._run_on(store, queues, stop_signals, seconds)
        finally:
            with self._lock:
                self.stopped_by = tuple(stop_signals.numbers)
                self.is_running = self._is_stopped = False
                self._probes = None

    def _serve(self, health: int | str | None, queues: list[QueueHandlers]) -> Any:
        """Return a block in which the probes answer."""
        if health is None:
            return nullcontext()
        from rota.worker.endpoint import parse_address
        from rota.worker.probes import Probes

        self._probes = Probes(parse_address(health), [queue.name for queue in queues], self.health)
        return closing(self._probes)

    async def _run_on(
        self, store: Store, queues: list[QueueHandlers], stop_signals: StopSignals, grace: float | None
    ) -> None:
        loop, limit = asyncio.get_running_loop(), asyncio.timeout(None)
        try:
            async with limit:

                def give_up() -> None:
                    loop.call_soon_threadsafe(end_now)

                def end_now() -> None:
                    # The block may have ended meanwhile.
                    with suppress(RuntimeError):
                        limit.reschedule(loop.time())

                stop_signals.cancel_with(give_up)
                with self._lock:
                    if self._is_stopped:
                        return
                    self._give_up = give_up
                async with aopen_resources(self._registry.all_resources()):
                    runtime = Runtime(
                        queues, store, make_chores(self._registry, store), worker_id=self._worker_id, grace=grace
                    )
                    if self._probes is not None:
                        self._probes.bind(store)
                    # Attach first. A signal that comes after this line reaches the runtime, and an earlier one is in
                    # the list.
                    stop_signals.attach(runtime)
                    try:
                        with self._lock:
                            if self._is_stopped or stop_signals.numbers:
                                return
                            self._runtime = runtime
                        await runtime.run()
                    finally:
                        stop_signals.detach()
        except TimeoutError:
            if not limit.expired():
                raise
            log(WARNING, "resources_given_up")
        finally:
            stop_signals.detach()
            with self._lock:
                self._runtime = self._give_up = None

    def order(self, order: Order) -> None:
        """Stop the worker. One that has never run ends its first run at once, because that run may be starting."""
        with self._lock:
            runtime, give_up = self._runtime, self._give_up
            if runtime is None:
                # After its end, this is the second order to stop, and not meant for the next run.
                self._is_stopped = self.is_running or not self._has_run
            else:
                runtime.orders.put(order)
            # Without a runtime, the resources open. After its end, they close.
            if give_up is not None and (runtime is None or (runtime.has_ended and order == "now")):
                self._give_up = None
                give_up()

    def health(self) -> WorkerHealth:
        """Return what the worker does and what became of its jobs."""
        # Read once, because other threads set these to None.
        source = self._runtime or self._stepper
        if source is not None:
            return source.health()
        return WorkerHealth("opening" if self.is_running else "idle", self._worker_id, None, 0, None, ())

    @property
    def health_address(self) -> tuple[str, int] | None:
        """Host and port on which the probes answer."""
        probes = self._probes
        return None if probes is None else probes.address

    # -- Step ----------------------------------------------------------------------------------------------------------

    @property
    def stepper(self) -> Stepper:
        """What handles jobs one by one, on the store of the app."""
        with self._lock:
            if self.is_running:
                raise RuntimeError("the worker of this app is running: call step() and drain() when it has ended")
            store = self._registry.binding.store
            if self._stepper is None or self._stepper.store is not store:
                self._close()
                self._stepper = Stepper(self._registry, store, self._worker_id)
            return self._stepper

    def close(self) -> None:
        """Close the event loop of ``step`` and ``drain``."""
        with self._lock:
            self._close()

    def _close(self) -> None:
        stepper, self._stepper = self._stepper, None
        if stepper is not None:
            stepper.close()

    def _after_fork(self) -> None:
        """Forget the run of the parent process."""
        self._lock = threading.Lock()
        if self._runtime is not None:
            self._runtime.forked()
        self._runtime = self._stepper = self._probes = self._give_up = None
        self.is_running = self._is_stopped = False


_programs: weakref.WeakSet[Program] = weakref.WeakSet()


def _after_fork() -> None:
    for program in list(_programs):
        program._after_fork()


forks.in_child(_after_fork)

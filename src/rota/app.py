"""``rota.App``."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, overload

from rota.client import options as arguments
from rota.client._sync.store import Store
from rota.client.session import check_codec
from rota.core import rules, units, validation
from rota.core.codecs import Codec
from rota.core.models import NewJob
from rota.core.rates import Rate
from rota.core.units import Duration
from rota.tasks import enqueueing
from rota.tasks.binding import Binding
from rota.tasks.registry import Declaration, JobHandler, Registry
from rota.tasks.resources import Resource
from rota.tasks.result import Result, Results
from rota.tasks.task import Errors, Task, TaskDecorator, TaskDefinition, make_policy

if TYPE_CHECKING:
    from rota.client._async.batch import AsyncBatch
    from rota.client._async.store import AsyncStore
    from rota.client._sync.batch import Batch
    from rota.client.options import JobSpec
    from rota.testing.apps import Testing
    from rota.worker.health import WorkerHealth
    from rota.worker.program import Program

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

# Pytest leaves the frames of this module out, so that a failed test shows the task that has failed.
__tracebackhide__ = True


class App:
    """Tasks, and how a worker runs them. Creating an app and importing its module opens nothing.

    ``store`` is a URL, which is opened when it is first used, or an opened store. Default: the environment variable
    ``ROTA_URL``, or else ``sqlite:///rota.db``. ``modules`` names modules that define more tasks of this app. Only the
    worker imports them.
    """

    def __init__(self, store: str | Store | AsyncStore | None = None, *, modules: Iterable[str] = ()) -> None:
        if isinstance(modules, str):
            raise TypeError(f"modules must be several names, got the text {modules!r}: write [{modules!r}]")
        self._registry = Registry(Binding(store), modules)
        self._programs: dict[str, Program] = {}

    # -- Tasks ---------------------------------------------------------------------------------------------------------

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R, R]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        queue: str = "default",
        max_attempts: int | None = 3,
        backoff: Duration = 5,
        timeout: Duration | None = None,
        priority: int = 0,
        keep_done: Duration | None = None,
        retry_on: Errors = Exception,
        fail_on: Errors = (),
        processes: bool = False,
    ) -> TaskDecorator: ...
    def task(self, function: Any = None, /, *, name: str | None = None, **policy: Any) -> Any:
        """Decorate a function, so that it can be enqueued: ``send_receipt.enqueue(42)``.

        An ``async def`` runs on the event loop of the worker, a ``def`` in a thread, and with ``processes=True`` in
        another process, which a ``timeout`` can end.

        - ``name``: what is stored with each job; by default the name of the function.
        - ``max_attempts``: how often the task may run, crashes included. ``None``: without end.
        - ``backoff``: the longest delay before the second attempt, in seconds. It doubles with each attempt.
        - ``timeout``: how many seconds the task may take.
        - ``priority``: jobs with a higher one run first.
        - ``keep_done``: how many seconds results are kept. Default: an hour if the function is annotated to return one.
        - ``fail_on``: exceptions that make the job a dead letter at once. With ``retry_on``, all others do.
        """
        checked = make_policy(**policy)

        def register(function: Any) -> Any:
            definition = TaskDefinition(self._registry, function, name, checked)
            self._registry.add_task(definition)
            return definition.task

        return register if function is None else register(function)

    def handler(
        self,
        queue: str,
        *,
        timeout: Duration | None = None,
        codec: Codec | None = None,
        cancel_on_lost: bool = True,
    ) -> Callable[[F], F]:
        """Decorate a function that handles the jobs of a queue that are not calls of a task, from any producer.

        It takes the job, a ``rota.Job`` or in an ``async def`` a ``rota.AsyncJob``, and reads ``job.payload``. With
        ``cancel_on_lost=False``, an async function is not cancelled when its claim is lost, and can look at
        ``job.lost``.
        """
        return self._add_handler(queue, timeout, codec, takes_payload=False, cancel_on_lost=cancel_on_lost)

    def outbox(self, queue: str, *, timeout: Duration | None = 30, codec: Codec | None = None) -> Callable[[F], F]:
        """Decorate the function that delivers the messages of ``store.outbox(queue)``. It takes the payload.

        Contract: X5.
        """
        return self._add_handler(queue, timeout, codec, takes_payload=True, cancel_on_lost=True)

    def _add_handler(
        self, queue: str, timeout: Duration | None, codec: Codec | None, *, takes_payload: bool, cancel_on_lost: bool
    ) -> Callable[[F], F]:
        if callable(queue):
            raise TypeError(f'name the queue, as in @app.handler("name"), got the function {queue!r}')
        validation.name(queue, "queue")
        seconds = None if timeout is None else units.seconds(units.positive(timeout, "timeout"))

        def register(function: F) -> F:
            self._registry.add_handler(
                queue, JobHandler(function, takes_payload, seconds, check_codec(codec), cancel_on_lost)
            )
            return function

        return register

    def queue(
        self,
        name: str,
        *,
        ordered: bool | None = None,
        max_running: int | None = None,
        max_running_per_group: int | None = None,
        rate: Rate | str | None = None,
        rate_per_group: Rate | str | None = None,
        limits: Sequence[str] | None = None,
        on_dead: Literal["continue", "pause"] | None = None,
        partitions: int | None = None,
        concurrency: int | None = None,
        visibility: Duration | None = None,
        min_priority: int | None = None,
    ) -> None:
        """Set options of a queue.

        The options up to ``partitions`` hold for all workers, see ``store.queue``. The others are for each worker of
        this app: ``concurrency`` is how many jobs it runs at the same time (10), ``visibility`` how many seconds the
        jobs of a crashed worker wait until another one takes them over (30), and it leaves jobs with a priority below
        ``min_priority`` to other workers. Contract: L9, R.
        """
        line = arguments.queue_options(
            ordered=ordered,
            max_running=max_running,
            max_running_per_group=max_running_per_group,
            rate=rate,
            rate_per_group=rate_per_group,
            limits=limits,
            on_dead=on_dead,
            partitions=partitions,
        )
        rules.resolve_options(line)
        own: dict[str, Any] = {}
        if concurrency is not None:
            own["concurrency"] = units.integer(concurrency, "concurrency", 1, 100_000)
        if visibility is not None:
            own["visibility"] = units.positive(visibility, "visibility")
        if min_priority is not None:
            own["min_priority"] = units.priority(min_priority, "min_priority")
        self._registry.set_options(validation.name(name, "queue"), line | own)

    def schedule(
        self,
        when: str | Duration,
        item: JobSpec[Any],
        *,
        name: str | None = None,
        tz: str = "UTC",
        missed: Literal["latest", "all"] = "latest",
        within: Duration | None = None,
        overlap: Literal["allow", "skip"] = "allow",
        jitter: Duration = 0,
    ) -> None:
        """Run a job every morning, every hour or every 90 seconds: ``app.schedule("0 7 * * mon-fri", digest.item())``.

        Each worker of this app stores the schedule when it starts, and all of them together enqueue each job once. The
        schedule ends when this call is deleted and the last worker with it has stopped. ``name`` is that of the task,
        unless it is given. ``store.schedules.put`` describes the other options. It is for code that runs later, such as
        a request. Contract: S.
        """
        from rota.core import schedules

        options: dict[str, Any] = {"tz": tz, "missed": missed, "within": within, "overlap": overlap, "jitter": jitter}
        arguments.check_scheduled_job(item)
        # The payload is converted when a worker opens the store. All else is checked here, where the mistake is.
        schedules.make_spec(when, NewJob(None, rules.DEFAULT_JOB_OPTIONS), **options)
        name = validation.name(name or item.name or item.queue or "default", "name")
        caller = sys._getframe(1)
        module = caller.f_globals.get("__name__", "")
        self._registry.add_schedule(Declaration(name, when, item, options, module, caller.f_code))

    def include(self, other: App) -> None:
        """Add the tasks of a library: this app's worker runs them, and they are enqueued in this app's store.

        If several apps with different stores include it, a task that enqueues one of its tasks uses the store of the
        app that runs it. Elsewhere, ``enqueue`` raises ``RuntimeError``, and ``app.enqueue_many`` names the app.
        """
        if not isinstance(other, App):
            raise TypeError(f"include takes a rota.App, such as library.app, got {other!r:.80}")
        self._registry.include(other._registry)

    # -- What the worker provides --------------------------------------------------------------------------------------

    @overload
    def resource(self, function: Callable[[], AsyncIterator[T]], /) -> Resource[T]: ...
    @overload
    def resource(self, function: Callable[[], Iterator[T]], /) -> Resource[T]: ...
    def resource(self, function: Callable[[], Any], /) -> Resource[Any]:
        """Open a resource when the worker starts and close it when the worker stops: a generator with one ``yield``.

        In a task, a call returns what it yielded.
        """
        self._registry.resources.append(Resource(function, is_per_job=False))
        return self._registry.resources[-1]

    @overload
    def around(self, function: Callable[[], AsyncIterator[T]], /) -> Resource[T]: ...
    @overload
    def around(self, function: Callable[[], Iterator[T]], /) -> Resource[T]: ...
    def around(self, function: Callable[[], Any], /) -> Resource[Any]:
        """Open and close something around each job, in the thread, event loop or process that runs the job."""
        return self._registry.add_around(Resource(function, is_per_job=True))

    # -- The store -----------------------------------------------------------------------------------------------------

    @property
    def store(self) -> Store:
        """The store, which the first use opens. ``app.store.as_async()`` is its async form."""
        return self._registry.binding.store

    def bind(self, store: str | Store | AsyncStore | None) -> App:
        """Use another store, a URL or an opened one, and return the app."""
        self._check_idle()
        self._registry.binding = Binding(store)
        return self

    def _check_idle(self) -> None:
        if self._programs and self._program.is_running:
            raise RuntimeError("the worker of this app is running: change its store when it has ended")

    def enqueue_many(self, items: Iterable[JobSpec[R]], *, tx: object = None) -> list[Result[R]]:
        """Store all items, as ``task.item(…)`` returns them, or none."""
        from rota.client.options import JobSpec

        entries = []
        for item in items:
            if not isinstance(item, JobSpec):
                raise TypeError(f"enqueue_many takes items, as task.item(…) returns them, got {item!r:.80}")
            entries.append((self._registry.find(item.name), item))
        stored = enqueueing.enqueue_many(
            self.store, [(self._registry.queue_for(item), item) for _, item in entries], tx
        )
        return Results(
            Result(self._registry, item.queue or "default", task, id)
            for (task, item), id in zip(entries, stored, strict=True)
        )

    def enqueue_batch(
        self,
        items: Iterable[JobSpec[Any]],
        *,
        then: JobSpec[Any],
        when: Literal["settled", "done"] = "settled",
        name: str | None = None,
        tx: object = None,
    ) -> Batch:
        """Store jobs in one commit, and enqueue ``then`` once, when all of them have ended.

        The items are those of ``task.item(…)``, all of one queue. With ``when="done"``, a job that has failed for good
        holds ``then`` back until it is run again and succeeds, or is deleted. ``name`` finds the batch again, with
        ``app.store.batches(name)``. Contract: B.
        """
        jobs = self._registry.make_batch(items, then)
        return self.store.queue(jobs.queue, **jobs.first_options).submit_batch(jobs.jobs, jobs.batch._replace(when=when, name=name), tx=tx)

    async def aenqueue_batch(
        self,
        items: Iterable[JobSpec[Any]],
        *,
        then: JobSpec[Any],
        when: Literal["settled", "done"] = "settled",
        name: str | None = None,
        tx: object = None,
    ) -> AsyncBatch:
        """Do what ``enqueue_batch`` does, without blocking the event loop."""
        await self._registry.binding.open()
        jobs = self._registry.make_batch(items, then)
        return (
            await self.store.as_async()
            .queue(jobs.queue, **jobs.first_options)
            .submit_batch(jobs.jobs, jobs.batch._replace(when=when, name=name), tx=tx)
        )

    def close(self) -> None:
        """Close the store if this app has opened it. The next use opens it again."""
        self._program.close()
        self._registry.binding.close()

    # -- The worker ----------------------------------------------------------------------------------------------------

    @property
    def _program(self) -> Program:
        """The worker. It is imported when it is first used, because a web process does not need it."""
        if not self._programs:
            from rota.worker.program import Program

            # All threads get the same one, because this step is atomic.
            self._programs.setdefault("worker", Program(self._registry))
        return self._programs["worker"]

    def run(
        self,
        *,
        signals: bool = True,
        health: int | str | None = None,
        grace: Duration | None = 25,
        worker_id: str | None = None,
    ) -> None:
        """Run tasks until ``stop`` is called or, in the main thread, until SIGTERM or SIGINT comes.

        A stopped worker claims nothing more, releases jobs that wait for a free slot, and lets running tasks end for
        ``grace`` seconds, or with ``None`` as long as they need. Then it cancels async tasks, kills processes, and
        releases their jobs. A second signal does this at once.

        ``health`` is a port, or ``"HOST:PORT"``, on which ``/healthz``, ``/readyz`` and ``/metrics`` answer. With port
        0 the system chooses one, see ``health_address``. ``worker_id`` has to be unique, and the default is.

        A store that is busy or cannot be reached is tried again. Raises ``RuntimeError`` if the worker already runs or
        there are no tasks; ``TypeError`` if the arguments of a task cannot be stored; ``StoreClosed`` if the store was
        closed; and ``EngineUnavailable`` or ``SchemaMismatch`` if waiting would not help.
        """
        from rota.worker import loops

        loops.run(self._program.work(signals=signals, health=health, grace=grace, worker_id=worker_id))

    async def arun(
        self,
        *,
        signals: bool = True,
        health: int | str | None = None,
        grace: Duration | None = 25,
        worker_id: str | None = None,
    ) -> None:
        """Do what ``run`` does, on the running event loop. If the task is cancelled, the worker stops at once.

        An error that ends the worker is logged, too, because your program may await the task much later. If your
        program has its own handler for a signal that stops the worker, it gets the signal when the worker has ended.
        """
        await self._program.arun(signals=signals, health=health, grace=grace, worker_id=worker_id)

    def stop(self, *, now: bool = False) -> None:
        """Stop the worker as SIGTERM does, or with ``now=True`` without grace. Any thread may call this.

        A worker that has never run ends its first run at once, because the thread of that run may be about to begin.
        """
        self._program.order("now" if now else "stop")

    def finish(self) -> None:
        """Claim no more jobs, run the claimed ones, however long it takes, and stop. Any thread may call this."""
        self._program.order("finish")

    def health(self) -> WorkerHealth:
        """Return what the worker does and what became of its jobs. Any thread may call this."""
        return self._program.health()

    @property
    def stopped_by(self) -> tuple[int, ...]:
        """The numbers of the signals that stopped the last run."""
        return self._program.stopped_by

    @property
    def health_address(self) -> tuple[str, int] | None:
        """Host and port on which ``run(health=…)`` answers."""
        return self._program.health_address

    # -- Tests ---------------------------------------------------------------------------------------------------------

    def step(self, *, raises: bool = True) -> bool:
        """Run one job that is ready, in this thread, and return whether there was one. See ``drain``."""
        return self._program.stepper.drain(1, raises=raises) == 1

    def drain(self, *, raises: bool = True, limit: int = 10_000) -> int:
        """Run the jobs that are ready, in this thread, and return their number.

        An exception in a task is recorded and then raised here, unless ``raises=False``. Nothing renews the claims,
        only async tasks have a timeout, and tasks with ``processes=True`` run in this process.
        """
        count = self._program.stepper.drain(limit, raises=raises)
        if count == limit:
            raise RuntimeError(f"{limit} jobs have run, and more may be ready: does a task enqueue itself?")
        return count

    async def adrain(self, *, raises: bool = True, limit: int = 10_000) -> int:
        """Do what ``drain`` does, with async tasks on the running event loop and the others in a thread."""
        count = await self._program.stepper.drain_async(limit, raises=raises)
        if count == limit:
            raise RuntimeError(f"{limit} jobs have run, and more may be ready: does a task enqueue itself?")
        return count

    @contextmanager
    def testing(self, url: str = "memory://") -> Generator[Testing]:
        """Replace the store within the block. It is empty, and its clock stands still until the test moves it.

        ``url`` names a database for tests, for example because the code uses ``tx=``. It must have no jobs, and
        everything that Rota has in it is deleted afterwards. All threads get the replaced store, so tests in several
        threads need an app each: other threads get a ``RuntimeError``.
        """
        from rota.testing.apps import Testing

        self._check_idle()
        with self._registry.tested_here():
            before = self._registry.binding
            testing = Testing(url, self._registry.limits())
            self._registry.binding = testing.binding
            try:
                yield testing
            finally:
                self._program.close()
                self._registry.binding = before
                testing.close()

    def __repr__(self) -> str:
        return f"<App {', '.join(task.name for task in self._registry.tasks())}>"

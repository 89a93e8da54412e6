"""Handlers in other processes. Each process handles one job at a time, of any task, and can be killed and replaced.

Processes are spawned, never forked. They ignore SIGINT and SIGTERM, which a service manager sends to all processes of
the worker, because the worker decides when they end. When the worker is gone, they end at once. Each has a group of its
own, so that the programs that a task has started end with it, and not at a Ctrl-C in the terminal.
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import multiprocessing
import os
import signal
import threading
import weakref
from contextlib import closing, suppress
from importlib import import_module
from multiprocessing.connection import Connection, wait
from multiprocessing.reduction import ForkingPickler
from typing import TYPE_CHECKING, Any

from rota.client._sync.store import Store
from rota.core import forks, rules
from rota.core.clock import monotonic
from rota.core.models import Claim
from rota.tasks.binding import Binding
from rota.tasks.outcomes import Fail, Retry, Snooze
from rota.tasks.registry import Registry, registry_of, running_app
from rota.tasks.resources import open_resources, run_on_loop
from rota.tasks.task import Task, TaskDefinition
from rota.worker import django
from rota.worker.failures import CannotRun, ProcessError, cause_text, error_text, only_error, qualified_name
from rota.worker.handlers import Handler, task_handler
from rota.worker.handles import WorkerJob, queue_forms
from rota.worker.logs import log_dropped_result

if TYPE_CHECKING:
    from rota.worker.queues import Delivery

# How often the waiting thread looks whether the worker has ended the handler.
_LOOK = 0.1
# Importing large libraries can take minutes on a busy machine.
_STARTING, _ENDING = 600.0, 2.0
_IGNORED = (signal.SIGINT, signal.SIGTERM)


class ProcessDied(ProcessError):
    """The process ended while it had a job. ``status`` is its exit status, negative for a signal."""

    def __init__(self, text: str, summary: str, status: int | None = None) -> None:
        super().__init__(text, summary)
        self.status = status


class Process:
    """A process that runs tasks, first the one of this handler. It belongs to one thread.

    Raises ``CannotRun`` if the system cannot start it, for example because there are too many open files.
    """

    def __init__(self, handler: Handler, store: Store) -> None:
        self._handler = handler
        """That of its present job."""
        address = store.session.portable_address() if store.session.engine.durable else None
        context = multiprocessing.get_context("spawn")
        # The worker itself may run in such a process.
        _allow_processes()
        try:
            self._connection, other_end = context.Pipe()
            # Nothing is written to this pipe. The process notices its end when the worker is gone.
            parent_lives, self._parent_lives = context.Pipe(duplex=False)
            self._process = context.Process(
                target=_main,
                args=(
                    # The task is loaded after Django is set up, because its module may import models.
                    _pickled(handler),
                    django.is_set_up(),
                    self._handler.modules,
                    address,
                    other_end,
                    parent_lives,
                ),
                daemon=True,
            )
            self._process.start()
        except OSError as error:
            raise CannotRun(f"a process of {handler.label} cannot start: {error}") from error
        _started.add(self)
        self._is_ready = False
        other_end.close()
        parent_lives.close()

    def wait_until_ready(self, delivery: Delivery) -> bool:
        """Wait until the process can take this job, and return ``False`` if another process has to.

        Raises ``CannotRun`` if it ended by itself, for example because an import failed, since no other process would
        get further. Raises ``ProcessDied`` if it was killed, because it took too long or the worker ended the handler.
        """
        deadline = monotonic() + _STARTING
        if self._handler is not delivery.handler:
            self._handler, self._is_ready = delivery.handler, False
            try:
                self._connection.send(_pickled(delivery.handler))
            except OSError:
                # It has ended since its last job.
                return False
        try:
            while not self._is_ready and not self._wait(delivery):
                if monotonic() >= deadline:
                    self.kill()
                    raise ProcessDied(
                        f"the process of {self._handler.label} did not start in {_STARTING:g} s", "not started"
                    )
            if not self._is_ready:
                (self._is_ready,) = self._receive()
        except ProcessDied as error:
            if error.status is None or error.status < 0:
                raise
            advice = "see what it wrote to stderr"
            if self._handler.task is not None and self._handler.task.function.__module__ == "__main__":
                advice += ", and move the task to a module of its own, because __main__ cannot always be imported"
            raise CannotRun(
                f"a process of {self._handler.label} cannot start, it ended with exit status {error.status}: {advice}"
            ) from None
        return self._is_ready

    def handle(self, delivery: Delivery) -> Any:
        """Handle one job. Raises what the handler raised, or ``ProcessDied``."""
        try:
            self._connection.send((delivery.claim, delivery.job.payload, delivery.queue.name))
        except OSError:
            self._died()
        kind, *values = self._next_message(delivery)
        while kind in ("progress", "ended"):
            if kind == "progress":
                delivery.job.progress(*values)
            else:
                # The task may have ended its job in a transaction whose end is not known here.
                has_ended, outcome = values
                delivery.job._note_end(has_ended or self, outcome)
            kind, *values = self._next_message(delivery)
        if kind == "returned":
            return self._load_result(delivery, *values)
        if kind == "retry":
            delay, reason, pause = values
            raise Retry(delay, reason, pause=pause)
        if kind == "fail":
            raise Fail(*values)
        if kind == "snooze":
            delay, pause = values
            raise Snooze(delay, pause=pause)
        raise ProcessError(*values)

    def _next_message(self, delivery: Delivery) -> Any:
        while not self._wait(delivery):
            pass
        return self._receive()

    def _load_result(self, delivery: Delivery, pickled: bytes | None, error: str | None, kind: str) -> Any:
        """Return the result, or ``None`` for one that cannot be sent between processes."""
        if pickled is not None:
            try:
                return ForkingPickler.loads(pickled)
            except Exception as failure:
                error = type(failure).__name__
        if error is not None:
            log_dropped_result(delivery, error, kind)
        return None

    def _wait(self, delivery: Delivery) -> bool:
        """Wait a moment for an answer, and return whether there is one. Kill the process if the worker ends it."""
        if self._connection.poll(0):
            return True
        if delivery.ended_by is not None:
            self.kill()
            text = f"ended: {delivery.ended_by}"
            if delivery.ended_by == "timeout":
                text = f"timed out after {self._handler.timeout:g} s"
            raise ProcessDied(text, delivery.ended_by)
        ready = wait([self._connection, self._process.sentinel], _LOOK)
        if self._process.sentinel in ready and not self._connection.poll(0):
            self._died()
        return False

    def _receive(self) -> Any:
        try:
            return self._connection.recv()
        except (EOFError, OSError):
            return self._died()

    def _died(self) -> Any:
        self._process.join(_ENDING)
        status = self._process.exitcode
        self.kill()
        summary = f"exit status {status}"
        if status is not None and status < 0:
            try:
                summary = f"killed by {signal.Signals(-status).name}"
            except ValueError:
                summary = f"killed by signal {-status}"
        doing = "handled this job" if self._is_ready else "started for this job"
        raise ProcessDied(f"the process of {self._handler.label} died while it {doing}: {summary}", summary, status)

    def kill(self) -> None:
        """Kill the process with all programs that it has started, and release its resources."""
        self.kill_group()
        self._process.join(_ENDING)
        self._connection.close()
        self._parent_lives.close()

    def kill_group(self) -> None:
        """Kill the process with all programs that it has started."""
        # As long as the process lives, no other one gets its number.
        if hasattr(os, "killpg") and self._process.is_alive() and self._process.pid:
            # While it starts, it has no group yet.
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
        self._process.kill()

    def is_alive(self) -> bool:
        """Return whether it can take a job."""
        return self._process.is_alive()

    def close(self) -> None:
        """End the process while it has no job."""
        self._connection.close()
        # It closes its resources first.
        self._process.join(_ENDING)
        self._parent_lives.close()
        if self._process.is_alive():
            self._process.kill()
            self._process.join(_ENDING)
        _started.discard(self)
        # If the program ignores SIGCHLD, Python does not learn that the process has ended.
        with suppress(ValueError):
            self._process.close()


def find_process(process: Process | None, delivery: Delivery) -> Process:
    """Return a process that is ready for this job: the one that the thread has, or else a new one."""
    if process is not None:
        if process.is_alive() and process.wait_until_ready(delivery):
            return process
        process.close()
    process = Process(delivery.handler, delivery.queue.store)
    process.wait_until_ready(delivery)
    return process


def _pickled(handler: Handler) -> bytes:
    """Return the task of a handler for another process, which imports it."""
    assert handler.task is not None
    return bytes(ForkingPickler.dumps(handler.task))


_started: weakref.WeakSet[Process] = weakref.WeakSet()
forks.in_child(_started.clear)


def _allow_processes() -> None:
    """Let this process start others, although it is a daemon of ``multiprocessing``. They end with it in any case."""
    multiprocessing.current_process()._config["daemon"] = False  # type: ignore[attr-defined]


@atexit.register
def _kill_started() -> None:
    """Kill what is left if the program ends while its worker runs.

    Otherwise ``multiprocessing`` would send SIGTERM, which these processes ignore, and wait for their end.
    """
    for process in list(_started):
        process.kill_group()


# -- In the other process ----------------------------------------------------------------------------------------------


class _Job(WorkerJob):
    """The job of a task in this process. The store is opened only if the task uses it."""

    def __init__(self, claim: Claim, payload: Any, queue: str, task: TaskDefinition, connection: Connection) -> None:
        self.claim = claim
        self._payload = payload
        self._name_of_queue = queue
        self._task = task
        self._connection = connection

    @property
    def _queue(self) -> Any:  # type: ignore[override]
        return queue_forms(registry_of(self._task).binding.store, self.queue, task=self._task)[0]

    @property
    def queue(self) -> str:
        return self._name_of_queue

    def progress(self, done: float, text: str = "") -> None:
        rules.encode_progress(done, text)
        self._connection.send(("progress", done, text))


class _NoStore(Binding):
    """Stands for a store in memory, which other processes cannot use."""

    @property
    def store(self) -> Store:
        raise RuntimeError("this task runs in another process, which cannot use a store in memory")


def _main(
    pickled: bytes,
    uses_django: bool,
    modules: list[str],
    address: tuple[str, dict[str, Any]] | None,
    connection: Connection,
    parent_lives: Connection,
) -> None:
    """Run in the other process, until the worker closes the connection."""
    if hasattr(os, "setpgid"):
        os.setpgid(0, 0)
    for number in _IGNORED:
        # Not with SIG_IGN, because the programs that a task starts would inherit it.
        signal.signal(number, lambda number, frame: None)
    forks.in_child(_obey_signals)
    # A task may use ``multiprocessing``.
    _allow_processes()
    threading.Thread(target=_end_with_parent, args=(parent_lives,), daemon=True).start()
    if uses_django:
        django.set_up()
    task: Task[Any, Any, Any] = ForkingPickler.loads(pickled)
    for module in modules:
        import_module(module)
    definition = task
    apps = registry_of(definition).roots()
    app = next((app for app in apps if app.setup_modules() == modules), apps[0])
    running_app.set(app)
    app.binding = _NoStore(None) if address is None else Binding(address[0], **address[1])
    handler = task_handler(definition, app)
    own_id = os.getpid()
    loop = asyncio.Runner()
    run_on_loop.set(loop.run)
    with closing(loop), open_resources(app.all_resources()):
        try:
            connection.send((True,))
            while True:
                message = connection.recv()
                if isinstance(message, bytes):
                    other = _find_handler(message, app)
                    handler = other or handler
                    connection.send((other is not None,))
                    continue
                claim, payload, queue = message
                assert handler.task is not None
                job = _Job(claim, payload, queue, handler.task, connection)
                answer = _handle(handler, job)
                if os.getpid() != own_id:
                    # The task has forked, and its child has returned here. The worker waits for the answer of the task.
                    os._exit(1)
                if job.ended_in is not None:
                    connection.send(("ended", job.has_ended(), job.ended_as))
                connection.send(answer)
        except (EOFError, OSError):
            return


def _find_handler(pickled: bytes, app: Registry) -> Handler | None:
    """Return the handler of another task, or ``None`` if it needs a new process.

    Its import may fail, and that process says why. Or the import shows that the tasks belong to another app, which has
    a store and resources of its own.
    """
    try:
        definition = ForkingPickler.loads(pickled)
        return task_handler(definition, app) if registry_of(definition).root is app else None
    except BaseException:
        return None


def _obey_signals() -> None:
    for number in _IGNORED:
        signal.signal(number, signal.SIG_DFL)


def _handle(handler: Handler, job: _Job) -> tuple[Any, ...]:
    try:
        # As in a running worker, each job gets its own copy of the context.
        result = contextvars.copy_context().run(handler.call, job)
    except BaseException as error:
        try:
            return _describe(only_error(error), handler)
        except Exception as failure:
            # A subclass of ``Snooze`` may have no delay.
            return _describe(failure, handler)
    kind = type(result).__qualname__
    try:
        return ("returned", None if result is None else bytes(ForkingPickler.dumps(result)), None, kind)
    except Exception as error:
        return ("returned", None, type(error).__name__, kind)


def _describe(error: BaseException, handler: Handler) -> tuple[Any, ...]:
    if isinstance(error, Retry):
        return ("retry", error.delay, error.reason or cause_text(error), error.pause)
    if isinstance(error, Fail):
        return ("fail", error.reason)
    if isinstance(error, Snooze):
        return ("snooze", error.delay, error.pause)
    kind = type(error)
    return ("raised", error_text(error), kind.__name__, qualified_name(kind), handler.is_final(error))


def _end_with_parent(parent_lives: Connection) -> None:
    try:
        parent_lives.recv()
    except (EOFError, OSError):
        if hasattr(os, "killpg"):
            os.killpg(0, signal.SIGKILL)
        os._exit(1)

"""Every use of Celery's and kombu's internals.

A kombu transport takes the place of the broker. In the worker, Celery's own `Request` and tracer run each message, so
retries, canvas, task signals and the result backend are all Celery's code.
"""

from __future__ import annotations

import logging
import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple, NoReturn, Protocol

from billiard.einfo import ExceptionInfo, ExceptionWithTraceback
from celery import Celery, _state, current_app, signals, states
from celery.app import trace
from celery.app.control import Control
from celery.exceptions import Ignore, Retry, TimeLimitExceeded, WorkerLostError
from celery.utils.time import maybe_make_aware
from celery.worker import state as worker_state
from kombu import Connection
from kombu.serialization import prepare_accept_content
from kombu.transport import TRANSPORT_ALIASES, virtual
from kombu.utils import json
from kombu.utils.functional import maybe_list
from kombu.utils.imports import symbol_by_name

from rota.app import App
from rota.client.options import JobSpec
from rota.contrib.celery.alarm import Alarm, HardTimeLimit, Terminated
from rota.errors import EngineBusy, EngineUnavailable
from rota.worker import django

HOSTNAME = f"rota@{socket.gethostname()}"
_WRONG_WORKER = "this Celery app is attached to Rota: run `rota worker` instead of `celery worker`"

logger = logging.getLogger("rota.celery")


class Envelope(NamedTuple):
    """A serialized task message, and what a job needs to know about it."""

    text: str
    id: str
    task: str
    args: str
    kwargs: str
    eta: datetime | None
    priority: int


class Broker(Protocol):
    """What takes the place of Celery's broker."""

    app: App
    celery: Celery

    def publish(self, queue: str, envelope: Envelope) -> None: ...
    def revoke(self, task_ids: list[str], terminate: bool) -> None: ...


def replace_broker(celery: Celery, broker: Broker) -> None:
    """Redirect an app's connections. A setting would not do: the environment or a later configuration overrides it."""
    if isinstance(vars(celery).get("control"), RemoteControl):
        raise ValueError(f"{celery!r} is already attached to Rota: remove one of the two calls or settings")

    def connect(*args: Any, **kwargs: Any) -> Connection:
        return Connection(transport="rota", transport_options={"broker": broker})

    TRANSPORT_ALIASES["rota"] = f"{__name__}:Transport"
    celery.connection = celery.broker_connection = celery.connection_for_read = celery.connection_for_write = connect
    celery._pool = None  # A task that was sent earlier has left connections to the old broker.
    if "amqp" in vars(celery):
        celery.amqp._producer_pool = None
    celery.control = RemoteControl(celery, broker)


class Channel(virtual.Channel):
    """The publishing half of a broker. kombu resolves exchanges and routing keys to queues."""

    _has_bindings = False

    @property
    def _broker(self) -> Broker:
        broker: Broker = self.connection.broker
        return broker

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **kwargs: Any) -> None:
        if exchange == self._broker.celery.conf.event_exchange:
            return
        if exchange.endswith(".pidbox"):
            raise NotImplementedError("the celery command cannot reach Rota's worker: use `rota workers` or --health")
        if "task" not in message["headers"]:
            raise NotImplementedError("Rota only carries Celery's tasks: give kombu.Connection the URL of a broker")
        if exchange and not self._has_bindings:  # A broker would know them from its workers.
            for queue in list(self._broker.celery.amqp.queues.values()):
                queue(self).declare()
            self._has_bindings = True
        if exchange and not self._lookup(exchange, routing_key):  # kombu would drop the message silently.
            raise ValueError(f"no queue is bound to {exchange!r} with {routing_key!r}: add one to task_queues")
        super().basic_publish(message, exchange, routing_key, **kwargs)

    def _put(self, queue: str, message: dict[str, Any], **kwargs: Any) -> None:
        headers, priority = message["headers"], int(message["properties"].get("priority") or 0)
        eta = headers["eta"] and maybe_make_aware(datetime.fromisoformat(headers["eta"]), self._broker.celery.timezone)
        call = [str(headers[name]).encode(errors="backslashreplace").decode() for name in ("argsrepr", "kwargsrepr")]
        envelope = Envelope(json.dumps(message), str(headers["id"]), headers["task"], call[0], call[1], eta, priority)
        self._broker.publish(queue, envelope)

    def _purge(self, queue: str) -> int:
        return self._broker.app.store.queue(queue).purge("pending")

    def basic_consume(self, *args: Any, **kwargs: Any) -> None:
        raise NotImplementedError(_WRONG_WORKER)

    basic_get = basic_consume


class Transport(virtual.Transport):
    """A kombu transport that stores messages as jobs."""

    Channel = Channel
    driver_type = driver_name = "rota"
    # kombu retries these by Celery's publish policy, and then raises its `OperationalError`.
    connection_errors = (*virtual.Transport.connection_errors, EngineUnavailable, EngineBusy)

    @property
    def broker(self) -> Any:
        return self.client.transport_options["broker"]


class DjangoTransport(Transport):
    """For `CELERY_BROKER_TRANSPORT`. Reaches Rota from processes that skip `django.setup()`, such as `celery call`."""

    @property
    def broker(self) -> Any:
        if not django.is_set_up():
            django.set_up()
        if not isinstance(current_app.control, RemoteControl):
            raise ValueError(f'{current_app!r} is not attached to Rota: name it as "celery" in the OPTIONS of TASKS')
        return current_app.control._broker


class RemoteControl(Control):
    """Supports `revoke` and `ping`. The other commands need Celery's own worker."""

    def __init__(self, celery: Celery, broker: Broker) -> None:
        self.app, self._broker = celery, broker  # The base class would load the settings, perhaps too early.

    @property
    def mailbox(self) -> NoReturn:
        """Celery's worker asks for this when it starts, and so does beat if its remote control is enabled."""
        raise NotImplementedError(f"{_WRONG_WORKER}, and run beat without remote control")

    def broadcast(self, command: str, arguments: Any = None, *args: Any, **kwargs: Any) -> Any:
        if command == "ping":
            return [{worker.id: {"ok": "pong"}} for worker in self._broker.app.store.workers() if not worker.lost]
        if command != "revoke":
            raise NotImplementedError(f"Rota's worker has no {command!r} command: use `rota workers` or `rota web`")
        task_ids = [str(task_id) for task_id in maybe_list(arguments["task_id"]) or ()]
        self._broker.revoke(task_ids, bool(arguments.get("terminate")))
        for task_id in task_ids:
            if _result_state(self.app.backend, task_id) in (states.PENDING, states.RETRY):
                self.app.backend.mark_as_revoked(task_id, "revoked")
        return [{HOSTNAME: {"ok": "revoked"}}] if kwargs.get("reply") else None


def _result_state(backend: Any, task_id: str) -> Any:
    with suppress(NotImplementedError):  # The app has no result backend.
        return backend.get_state(task_id)


def import_tasks(celery: Celery) -> None:
    """Import an app's task modules, as its worker would."""
    celery.set_default()
    celery.loader.init_worker()
    celery.finalize()


def start_process(celery: Celery, *, is_child: bool, runs_tasks: bool) -> None:
    """Send the start-up signals. A spawned child inherits nothing, so it gets those that configure the worker too."""
    worker, level = WorkerStandIn(celery), logging.root.level
    if not logging.getLogger("rota").isEnabledFor(logging.INFO) and logging.root.isEnabledFor(logging.INFO):
        trace.logger.setLevel(logging.WARNING)  # `--quiet` also hides Celery's line for each task.
    # Not just an optimization: without it, a base class that overrides `__call__` gets the wrong `self.request`.
    trace.setup_worker_optimizations(celery, HOSTNAME)
    signals.celeryd_init.send(sender=HOSTNAME, instance=worker, conf=celery.conf, options={})
    signals.worker_init.send(sender=worker)
    log = {"sender": None, "loglevel": level, "logfile": None, "format": celery.log.format, "colorize": False}
    if not signals.setup_logging.send(**log):
        signals.after_setup_logger.send(logger=logging.root, **log)
        signals.after_setup_task_logger.send(logger=logging.getLogger("celery.task"), **log)
    if runs_tasks:
        celery.loader.init_worker_process()
        signals.worker_process_init.send(sender=None)
    for name, task in celery.tasks.items():
        # Looked up now, because Sentry replaces this function, perhaps in one of the signals above.
        task.__trace__ = trace.build_tracer(name, task, celery.loader, HOSTNAME, app=celery)
    if is_child:
        _state._set_task_join_will_block(True)
    else:
        signals.celeryd_after_setup.send(sender=HOSTNAME, instance=worker, conf=celery.conf)
        signals.worker_ready.send(sender=worker)


def stop_process(celery: Celery, *, is_child: bool, runs_tasks: bool) -> None:
    """Send the shutdown signals."""
    if runs_tasks:
        signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0)
    if not is_child:
        signals.worker_shutting_down.send(sender=HOSTNAME, sig="SIGTERM", how="Warm", exitcode=0)
        signals.worker_shutdown.send(sender=WorkerStandIn(celery))


class WorkerStandIn:
    """The sender of worker signals, with the attributes that common receivers read."""

    hostname = HOSTNAME
    pool_cls = "solo"  # With "prefork", Celery would close Django's connection pools around every task.

    def __init__(self, app: Celery) -> None:
        self.app = app


class Delivery:
    """One delivery of a message. To Celery's `Request`, it is a pool that runs the task in the calling thread.

    Attributes:
        successors: The retries and replacements that the task has sent.
        error: Set, along with `traceback`, if the task has failed unexpectedly.
    """

    def __init__(self, celery: Celery, text: str, is_redelivered: bool) -> None:
        accept = prepare_accept_content(celery.conf.accept_content)
        self._message = virtual.Message(json.loads(text), _DECODER, accept=accept)
        self._message.delivery_info["redelivered"] = is_redelivered
        self.id, self.task = self._message.headers["id"], celery.tasks[self._message.headers["task"]]
        self.successors: list[JobSpec[Any]] = []
        self.is_requeued = False
        self.error: BaseException | None = None
        self.traceback: str | None = None

    def decode(self) -> bool:
        """Decode the message, or report why that is impossible and return False."""
        try:
            self._request = symbol_by_name(self.task.Request)(
                self._message, app=self.task.app, task=self.task, hostname=HOSTNAME, on_reject=self._on_reject
            )
        except Exception as error:
            logger.exception("Cannot decode the message of %s[%s]", self.task.name, self.id)
            self.task.backend.mark_as_failure(self.id, error)
            self.error = error
        return self.error is None

    def accept(self, *, is_revoked: bool) -> bool:
        """Return True, or report that the task is revoked or expired and return False."""
        if is_revoked:
            worker_state.revoked.add(self.id)
        return not self._request.revoked()

    def _on_reject(self, logger: Any, errors: Any, requeue: bool) -> None:
        self.is_requeued = requeue

    def run(self, alarm: Alarm, is_terminated: Callable[[], bool]) -> None:
        """Run the task."""
        self._alarm, self._is_terminated = alarm, is_terminated
        signals.task_received.send(sender=WorkerStandIn(self.task.app), request=self._request)
        self._request.execute_using_pool(self)

    def apply_async(self, tracer: Any, args: Any, soft_timeout: Any, timeout: Any, **callbacks: Any) -> None:
        """Run Celery's tracer, and report to the request as a pool does."""
        callbacks["accept_callback"](os.getpid(), time.monotonic())
        try:
            with self._alarm.armed(soft_timeout, timeout, self._is_terminated):
                outcome = tracer(*args)
        except HardTimeLimit as interruption:
            self.error = TimeLimitExceeded(timeout).with_traceback(interruption.__traceback__)
            callbacks["timeout_callback"](False, timeout)
        except Terminated:
            self._request.terminate(self)
        except Exception as error:
            self._fail(error)
        else:
            has_failed, info, _ = outcome
            if has_failed:
                raised = info.exception.exc if type(info.exception) is ExceptionWithTraceback else info.exception
                if not isinstance(raised, (Retry, Ignore, *self.task.throws)):
                    self.error, self.traceback = raised, info.traceback
            callbacks["callback"](outcome)

    def terminate_job(self, pid: int, signal: int) -> None:
        """The alarm has already ended the task."""

    def report_loss(self) -> None:
        """Tell the result backend, the errbacks and any chord that an earlier run was cut short."""
        state = _result_state(self.task.backend, self.id)
        if state in (states.SUCCESS, states.REVOKED):
            return  # Only the ack was lost.
        error = self.error = WorkerLostError("the worker died or was stopped while it ran this task")
        if state != states.FAILURE:
            self._fail(error)
        if self.is_requeued:  # By `reject_on_worker_lost`, which has no limit of its own.
            self.is_requeued = False
            self.task.backend.mark_as_failure(self.id, error, request=self._request._context)

    def _fail(self, error: Exception) -> None:
        self.error = error
        try:
            raise error
        except Exception:
            self._request.on_failure(ExceptionInfo())


_DECODER = Connection(transport=Transport).default_channel
"""A message needs a channel to decode its body."""

"""What Celery's worker in this process is doing, as far as the transport needs to know."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from celery import current_app, signals
from celery.worker import state

_controllers: weakref.WeakSet[Any] = weakref.WeakSet()


def _on_worker_init(sender: Any, **kwargs: Any) -> None:
    _controllers.add(sender)


signals.worker_init.connect(_on_worker_init)


def running_task() -> Any:
    """Return the task that a worker is running in this thread, or `None`."""
    task = current_app.current_worker_task
    return None if task is None or task.request.is_eager else task


def is_worker() -> bool:
    """Return whether this process is a worker or one of its children."""
    return bool(_controllers) or running_task() is not None


def running_tags() -> set[str]:
    """Return the delivery tags of the tasks that have started and not finished."""
    while True:
        with suppress(RuntimeError):  # Another thread changed the set.
            return {request.message.delivery_tag for request in state.active_requests}


def revoked_ids() -> list[str]:
    """Return the IDs of the tasks that this worker knows to be revoked, oldest first."""
    return list(state.revoked)


def is_broadcast(exchange: str) -> bool:
    """Return whether the app configures this exchange as a fanout. Celery sends to a `Broadcast` undeclared."""
    exchanges = [queue.exchange for queue in list(current_app.amqp.queues.values()) if queue.exchange]
    return any(each.name == exchange and each.type == "fanout" for each in exchanges)


def awaits_own_reply(reply_to: str | None) -> bool:
    """Return whether the running task may wait for an `rpc://` result at this address, which it does not declare."""
    task = running_task()
    return task is not None and reply_to == task.app.thread_oid and task.app.backend.as_uri() == "rpc://"


class Pool:
    """The pool of a Celery worker."""

    def __init__(self, controller: Any, on_slot_freed: Callable[[], None]) -> None:
        self.node: str = controller.hostname
        self.prefetches: bool = not controller.app.conf.get("worker_disable_prefetch")
        self.can_withdraw: bool = controller.pool.uses_semaphore
        """Whether a connection error makes it drop the tasks that wait for a slot. Only prefork does."""
        self._controller = controller
        self._on_slot_freed = on_slot_freed
        self._finishing: set[str] = set()
        if not self.can_withdraw:
            signals.task_postrun.connect(self._on_postrun)

    @classmethod
    def fed_by(cls, channel: Any, on_slot_freed: Callable[[], None]) -> Pool | None:
        """Return the pool that runs this channel's messages, or `None` if it is not a worker's task channel."""
        for controller in _controllers:
            tasks = getattr(getattr(controller, "consumer", None), "task_consumer", None)
            if tasks is not None and tasks.channel is channel:
                return cls(controller, on_slot_freed)
        return None

    @property
    def size(self) -> int:
        controller = self._controller
        # With gevent, `num_processes` counts the busy greenlets.
        return int(controller.max_concurrency or max(controller.pool.num_processes, controller.pool.limit))

    @property
    def busy(self) -> int:
        return len(state.active_requests)

    @property
    def free_slots(self) -> int:
        """How many more tasks could start now."""
        self._finishing -= {task_id for task_id in self._finishing.copy() if task_id not in state.requests}
        return self.size - len(state.reserved_requests) + len(self._finishing)

    def close(self) -> None:
        signals.task_postrun.disconnect(self._on_postrun)

    def _on_postrun(self, task_id: str, **kwargs: Any) -> None:
        # Celery counts the task as reserved for a moment longer, and sends no signal when that ends.
        self._finishing.add(task_id)
        self._on_slot_freed()

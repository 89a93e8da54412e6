"""The bindings from exchanges to queues, which every sender must know."""

from __future__ import annotations

import json
from fnmatch import fnmatchcase
from hashlib import sha256
from typing import NamedTuple

from kombu.transport.virtual.exchange import STANDARD_EXCHANGE_TYPES

from rota.client._sync.queue import Queue
from rota.client.bound_queue import BoundQueue
from rota.client.stores import Store
from rota.contrib.celery.enqueue import enqueue
from rota.model.job_spec import JobSpec
from rota.model.rules import BINDINGS_QUEUE
from rota.utils.units import MAX_INT32

# Each binding is a job that is delayed by a century, so that no backlog counts it.
_NEVER = 100 * 365 * 86_400


class QueueBinding(NamedTuple):
    """An AMQP binding to a queue. Every queue is also bound to the nameless exchange under its own name."""

    exchange: str
    type: str
    routing_key: str
    queue: str

    @classmethod
    def default(cls, queue: str) -> QueueBinding:
        return cls("", "direct", queue, queue)

    def matches(self, routing_key: str) -> bool:
        if self.type == "fanout":
            # Like the Redis transport, filter by key. Event receivers rely on that.
            return not (routing_key and self.routing_key) or fnmatchcase(
                routing_key, self.routing_key.replace("#", "*")
            )
        rules = STANDARD_EXCHANGE_TYPES[self.type](channel=None)
        table = [rules.prepare_bind(self.queue, self.exchange, self.routing_key, None)]
        return bool(rules.lookup(table, self.exchange, routing_key, None))


class StoredBindings:
    """The bindings of durable queues, kept as delayed jobs in an internal queue."""

    def __init__(self, store: Store) -> None:
        # A worker stores its bindings as it starts. `for_worker` lets it do so in a store that is too full for other
        # enqueues, which it could otherwise never drain.
        self._queue = Queue(BoundQueue(store.session, BINDINGS_QUEUE, for_worker=True))

    def __contains__(self, binding: QueueBinding) -> bool:
        return self._queue.find_key(_digest(binding)) is not None

    def add(self, binding: QueueBinding) -> None:
        # Nearly every binding exists already, and reading is cheaper.
        if binding not in self:
            group, name, key = _digest(binding.exchange), _digest(binding.queue), _digest(binding)
            enqueue(self._queue, JobSpec(list(binding), group=group, name=name, unique_key=key, delay=_NEVER))

    def remove(self, binding: QueueBinding) -> None:
        # A process that has not declared the exchange does not know its type.
        for kind in STANDARD_EXCHANGE_TYPES:
            if (job_id := self._queue.find_key(_digest(binding._replace(type=kind)))) is not None:
                self._queue.cancel(job_id)

    def remove_queue(self, queue: str) -> None:
        for job in self._queue.jobs("pending", name=_digest(queue), limit=MAX_INT32):
            self._queue.cancel(job.id)

    def of(self, exchange: str) -> list[QueueBinding]:
        """Return an exchange's bindings."""
        jobs = self._queue.jobs("pending", group=_digest(exchange), limit=MAX_INT32)
        return [QueueBinding(*job.payload) for job in jobs]


def _digest(value: object) -> str:
    return sha256(json.dumps(value).encode()).hexdigest()[:32]

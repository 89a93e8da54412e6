"""Applies `revoke` to delayed tasks that wait in the store."""

from __future__ import annotations

from collections.abc import Sequence

from rota.client._sync.store import Store
from rota.contrib.celery import messages, worker
from rota.contrib.celery.reporter import Reporting
from rota.worker.service import Service

INTERVAL = 5.0
# A new worker inherits up to 50,000 revocations from its peers. The newest are checked first.
MAX_PER_STEP = 100


class Revocations(Service):
    """Makes revoked tasks ready early, so that Celery discards them.

    Celery keeps revocations in its workers' memory for a few hours, so it would have forgotten them by the time a
    long delay ends. On Redis, the hourly redelivery of delayed tasks has the same effect as this thread.
    """

    name = "celery-revocations"

    def __init__(self, store: Store, consumers: Sequence[Reporting]) -> None:
        super().__init__()
        self._store = store
        self._consumers = consumers
        self._checked: set[str] = set()
        self.start()

    def step(self) -> float:
        queues = [queue for consumer in list(self._consumers) for queue in consumer.status().queues]
        revoked = worker.revoked_ids() if queues else []
        self._checked.intersection_update(revoked)
        for task_id in [each for each in revoked if each not in self._checked][-MAX_PER_STEP:]:
            for queue in map(self._store.queue, queues):
                if (job_id := queue.find_key(messages.revocation_key(task_id))) is not None:
                    queue.run_now(job_id)
            self._checked.add(task_id)
        return INTERVAL

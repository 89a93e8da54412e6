"""Lists a consuming process as a worker, stores its metrics and sweeps its queues."""

from __future__ import annotations

import threading
from collections import Counter
from contextlib import suppress
from typing import NamedTuple, Protocol

from rota.client._sync.job import Job
from rota.client.stores import Store
from rota.errors import OutcomeUnknown
from rota.model.rows import NewMetric, WorkerReport
from rota.utils.clock import monotonic
from rota.utils.timeouts import limit_replies
from rota.worker.maintenance.reporter import INTERVAL, MAX_LISTED, count_workers, describe_worker
from rota.worker.maintenance.sweeper import sweep
from rota.worker.observability.logs import log_start
from rota.worker.service import Service

type TaskKey = tuple[str, str | None]


class ConsumerStatus(NamedTuple):
    """What a consumer is doing."""

    queues: list[str]
    node: str
    concurrency: int
    busy: int
    running: list[Job]


class Reporting(Protocol):
    def status(self) -> ConsumerStatus: ...


class BrokerReporter(Service):
    """Reports every ten seconds while the process has consumers."""

    name = "celery-reporter"

    def __init__(self, store: Store, timeout: float) -> None:
        super().__init__()
        self.worker_id = store.session.worker_id()
        self.consumers: list[Reporting] = []
        self.fleet: dict[str, int] = {}
        """How many workers serve each queue, for the poller."""
        self._store = store
        self._timeout = timeout
        self._acked: Counter[TaskKey] = Counter()
        self._dead: Counter[TaskKey] = Counter()
        self._foreign: set[TaskKey] = set()
        self._counting, self._reporting = threading.Lock(), threading.RLock()
        self._is_listed = False
        self._next_count = 0.0
        self._sweeps = 0
        log_start(store.session, self.worker_id)
        self.start()

    def count(self, queue: str, name: str | None, *, is_dead: bool) -> None:
        """Count an acknowledged or dead-lettered message."""
        with self._counting:
            (self._dead if is_dead else self._acked)[queue, name] += 1

    def record_foreign(self, queue: str, name: str | None) -> None:
        """Report a job that is not a Celery message, as a native worker reports an unknown task."""
        self._foreign.add((queue, name))

    def step(self) -> float:
        if queues := self.report():
            if monotonic() >= self._next_count:
                self._next_count = count_workers(self._store.session.engine, queues, self.fleet)
            self._sweeps += 1
            sweep(self._store, queues[self._sweeps % len(queues)])
        return INTERVAL

    def report(self) -> list[str]:
        """Store the status and the new counts, or deregister if no consumer is left. Return the consumed queues."""
        with self._reporting, limit_replies(self._timeout):
            statuses = [consumer.status() for consumer in list(self.consumers)]
            if not (statuses or self._is_listed):
                return []
            queues = sorted({queue for status in statuses for queue in status.queues})
            with self._counting:
                acked, dead = self._acked.copy(), self._dead.copy()
            # The broker does not see how long a task runs, so there are no durations.
            metrics = [NewMetric(*key, acked[key], dead[key], retried=0, duration=0) for key in acked + dead]
            about = self._describe(queues, statuses) if statuses else None
            # Losing a few seconds of metrics is better than counting them twice.
            with suppress(OutcomeUnknown):
                self._store.session.engine.monitoring.report(WorkerReport(self.worker_id, about, queues, metrics))
            with self._counting:
                self._acked -= acked
                self._dead -= dead
            self._is_listed = bool(statuses)
            return queues

    def _describe(self, queues: list[str], statuses: list[ConsumerStatus]) -> str:
        foreign, self._foreign = self._foreign, set()
        return describe_worker(
            queues,
            [(job.queue, job.claim) for status in statuses for job in status.running],
            celery_node=max(status.node for status in statuses),
            concurrency=sum(status.concurrency for status in statuses),
            busy=sum(status.busy for status in statuses),
            unknown=list(foreign)[:MAX_LISTED],
        )

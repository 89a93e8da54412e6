"""Reports to the store what operators want to see: that the worker runs, what it runs, and what became of its jobs (W).

The counts are those that ``WorkedQueue`` keeps anyway, so the jobs do not wait for this.
"""

from __future__ import annotations

import json
import os
import socket
import threading
from collections.abc import Sequence
from heapq import nsmallest
from typing import TYPE_CHECKING

import rota
from rota.core import rules
from rota.core.models import NewMetric, WorkerReport
from rota.errors import OutcomeUnknown, StoreClosed
from rota.worker.background import BackgroundThread
from rota.worker.logs import DEBUG, log
from rota.worker.queues import WorkedQueue

if TYPE_CHECKING:
    from rota.client._sync.store import Store

# In seconds.
_INTERVAL = 10.0
_MOST_JOBS = _MOST_NAMES = 20
_MINUTES = rules.REPORT_RETENTION // rules.MINUTE


class Reporter:
    """The thread. It reports at once, then every 10 seconds, and when the worker has recorded its last outcome."""

    def __init__(self, queues: Sequence[WorkedQueue], store: Store, worker_id: str) -> None:
        self._queues = queues
        self._engine = store.session.engine.monitoring
        self._worker_id = worker_id
        self._reported: dict[tuple[str, str | None], NewMetric] = {}
        """The counts that the store has, by queue and task."""
        self._is_stopped = threading.Event()
        self._thread = BackgroundThread(self._run, "rota-report")
        self.start = self._thread.start
        self.stop = self._is_stopped.set
        self.join = self._thread.join

    def _run(self) -> None:
        is_running = True
        while is_running:
            is_running = not self._is_stopped.is_set()
            try:
                self._report(self._describe() if is_running else None)
            except StoreClosed:
                return
            except Exception as error:
                # The claims of the worker show it if the store fails. The next report has these counts, too.
                log(DEBUG, "report_failed", error=error)
            self._is_stopped.wait(_INTERVAL)

    def _report(self, about: str | None) -> None:
        counted = {(queue.name, name): tally for queue in self._queues for name, tally in queue.tallies().items()}
        new = [_subtract(tally, self._reported.get(key)) for key, tally in counted.items()]
        # Who counts the ready jobs also notes deaths, and the last report would lose their counts.
        names = [] if about is None else [queue.name for queue in self._queues]
        report = WorkerReport(self._worker_id, about, names, [tally for tally in new if any(tally[2:6])])
        try:
            backlogs = self._engine.report(report)
        except OutcomeUnknown:
            # The counts may be there, and must not be added twice.
            backlogs = []
        self._reported = counted

    def _note_deaths(self, minute: int, name: str) -> None:
        """Log and count the jobs that died without a worker that knew it, since the last minute with a backlog.

        Only the worker does this that was the first to count the ready jobs of the queue in this minute.
        """
        for queue in self._queues:
            if queue.name == name:
                counted = [at for at, _, _ in self._engine.backlogs(name, _MINUTES) if at < minute]
                queue.note_deaths(max(counted, default=minute - rules.REPORT_RETENTION), minute)

    def _describe(self) -> str:
        """Return the fields of ``rota.WorkerRecord`` that the worker knows."""
        running = [delivery for queue in self._queues for delivery in list(queue.live) if delivery.started_at]
        oldest = nsmallest(_MOST_JOBS, running, key=lambda delivery: delivery.started_at)
        unknown = [(queue.name, name) for queue in self._queues for name in queue.find_unknown()]
        return json.dumps(
            {
                "host": socket.gethostname(),
                "version": rota.__version__,
                "process": os.getpid(),
                "queues": [queue.name for queue in self._queues],
                "concurrency": sum(queue.concurrency for queue in self._queues),
                "busy": len(running),
                "unknown": unknown[:_MOST_NAMES],
                "running": [(one.claim.id, one.queue.name, one.claim.name, one.claim.claimed_at) for one in oldest],
            }
        )


def _subtract(tally: NewMetric, reported: NewMetric | None) -> NewMetric:
    """Return what was counted since the last report."""
    if reported is None:
        return tally
    counts = [new - old for new, old in zip(tally[2:6], reported[2:6], strict=True)]
    return NewMetric(tally.queue, tally.name, *counts)

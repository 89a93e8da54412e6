"""Wakes the queues of workflows whose children have ended."""

from __future__ import annotations

from collections.abc import Sequence

from rota.model.checkpoints import PARENT_HEADER, parent_of
from rota.serialization.codecs import decode_headers
from rota.utils.notifier import Notifier, queue_address
from rota.worker.execution import Execution


class WaitingParents:
    """The queues of the workflows whose children a worker has finished on one queue.

    The commit that ends a gather's last child makes its parent ready, but a worker is not told which child that is.
    A wake-up for each would keep idle workers claiming in vain throughout a large gather. So the wake-ups are held
    back while the children's queue has jobs to claim, and polling finds the parent meanwhile. Behind a limit or in
    ordered groups, that is seldom so, and only the idle workers' budget of wasted calls bounds the cost.
    """

    def __init__(self, notifier: Notifier) -> None:
        self._notifier = notifier
        self._queues: set[str] = set()

    def add(self, executions: Sequence[Execution]) -> None:
        """Note the parents of those settled jobs that may have ended."""
        # The text search spares decoding the headers of ordinary jobs.
        for child in [each for each in executions if PARENT_HEADER in (each.claim.headers or "")]:
            if child.outcome != "release" and (parent := parent_of(decode_headers(child.claim.headers))):
                self._queues.add(parent.queue)

    def wake(self) -> None:
        """Wake the noted queues. Another thread may be adding some meanwhile."""
        if queues := self._queues.copy():
            self._queues -= queues
            self._notifier.wake(*map(queue_address, queues))

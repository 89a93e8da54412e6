"""Acks the jobs of ordered groups and claims their successors in one call.

A group's next job can only start once the previous one's ack has committed. So an ordered queue moves in rounds, and
an ack, a wake-up and a claim for each round cost far more than short jobs do. An exchange makes that one call.

A worker only exchanges while it is alone in its queue. In a fleet, one claim collects the groups that several acks have
freed. Tying a claim to every ack makes more and smaller ones, and on PostgreSQL those that lose the race for the
queue's group lock come back empty, and have to be repeated.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from contextvars import Context

from rota.client.claims import unsaved_progress
from rota.engines.protocol import Calls
from rota.errors import RotaError
from rota.model.rows import ClaimRequest
from rota.utils.clock import monotonic
from rota.worker.dispatcher import Dispatcher
from rota.worker.execution import Execution
from rota.worker.fetcher import Fetcher
from rota.worker.settler import Settler

MAX_TURN_WAIT = 0.005


class Exchanger:
    """Makes exchanges on the completer's thread, under the fetcher's rules for capacity and suspects."""

    def __init__(self, fetcher: Fetcher, dispatchers: Mapping[str, Dispatcher], context: Context) -> None:
        self._fetcher = fetcher
        self._dispatchers = dispatchers
        self._context = context

    def accepts(self, executions: Sequence[Execution]) -> bool:
        """Return whether a batch of one queue's jobs frees ordered groups, and needs nothing but acks."""
        first = executions[0]
        consumer = self._dispatchers[first.queue].consumer
        return (
            consumer.options.is_ordered
            and first.partition is None
            and self._fetcher.has_groups_to_itself(consumer)
            and any(execution.claim.group for execution in executions)
            and all(map(_is_plain_ack, executions))
        )

    def take_turn(self, acked: Mapping[str, int]) -> AbstractContextManager[dict[str, ClaimRequest]]:
        """Hold back the fetcher, and provide a request for each of these queues that can exchange now."""
        return self._fetcher.lend_turn(acked, MAX_TURN_WAIT)

    def exchange(self, executions: Sequence[Execution], request: ClaimRequest) -> Calls[list[Execution]]:
        """Ack a batch and start the jobs that come back, within `take_turn`. Return the jobs that were skipped."""
        dispatcher = self._dispatchers[executions[0].queue]
        consumer, sent_at = dispatcher.consumer, monotonic()
        states, result = yield consumer.engine.exchange, ([execution.claim for execution in executions], request)
        # Track the new jobs before letting go of the old ones: a shutdown ends as soon as it sees no leases.
        claimed = consumer.track(result, self._context, sent_at)
        if self._fetcher.record_claim(consumer, request, claimed):
            for execution, state in zip(executions, states, strict=True):
                execution.is_exchanged = bool(state)
        locked = Settler(consumer).record(executions, states)
        consumer.untrack([execution for execution in executions if execution not in locked])
        # Start them last, so that each job's events follow those of its predecessor.
        dispatcher.submit(claimed)
        with suppress(RotaError):  # The acks must not be retried. The next claim reports what is left.
            yield from consumer.report_dead(self._context)
        return locked


def _is_plain_ack(execution: Execution) -> bool:
    """Return whether a job has succeeded, and has no result, progress or log lines to store."""
    job, decision = execution.job, execution.decision
    return (
        decision.outcome == "ack"
        and (decision.result is None or not execution.claim.keep_done)
        and execution.interruption is None
        and job.is_settled is False
        and not unsaved_progress(job)
        and not (job.output and job.output.has_unsaved)
    )

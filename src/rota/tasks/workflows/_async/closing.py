"""Closes a job's inbox before its ack, so that no message is accepted and then dropped with the job.

Closing is a write. When the task returns, its session may still hold SQLite's write lock, which that write would wait
for. So it happens wherever the ack does: in the transaction that middleware acks in, or else after all middleware.
"""

from __future__ import annotations

from rota.client._async import runtime
from rota.client.transactions import Tx
from rota.errors import RotaError
from rota.model.checkpoints import ENDINGS, NO_VALUE, label
from rota.tasks.outcomes import defer_if_outage
from rota.tasks.workflows._async import storage
from rota.tasks.workflows.definitions import UsageError
from rota.tasks.workflows.run import Run


async def check_all_read(run: Run) -> None:
    """Refuse a return with an unread message, while middleware can still roll back the task's writes."""
    if key := run.find_open_inbox():
        try:
            _refuse_message(key, await storage.fetch(run, key))
        except RotaError as error:
            raise defer_if_outage(error) from None


async def close(run: Run) -> None:
    """Close the inbox for the worker's ack."""
    if not run.job.is_settled and (key := run.find_open_inbox()):
        try:
            if not await storage.offer(run, key, NO_VALUE):
                _refuse_message(key, await storage.fetch(run, key))
        except RotaError as error:
            raise defer_if_outage(error) from None


async def precede_ack(run: Run, tx: Tx, *, is_in_function: bool) -> None:
    """Close the inbox for the ack of a middleware. The task itself could still read on, so it has to close it first."""
    run.check_can_ack()
    if (key := run.find_open_inbox()) is None:
        return
    if is_in_function:
        raise run.abort(UsageError("ack() could lose messages: first call receive() until it returns None"))
    if tx is None:
        await close(run)
        return
    # The run does not record this, because the transaction may yet be rolled back.
    context, job_id = run.job.context, run.job.claim.id
    scope = context.session.write_target(tx, runtime.IS_ASYNC)
    engine = scope.bind(context.engine)
    if not await runtime.call(scope.runner, engine.signal, job_id, key, NO_VALUE):
        (value,) = await runtime.call(scope.runner, engine.checkpoint_values, job_id, [key])
        _refuse_message(key, value)


def _refuse_message(key: str, value: str | None) -> None:
    if value is not None and value not in ENDINGS:
        raise UsageError(
            f"the task returned without reading {label(key)}: before it returns, call receive(inbox, timeout=0) until "
            "that returns None, and redrive the job"
        )

"""Reading and writing the checkpoints of the running job."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar, TypeVarTuple

from rota.client._async import output, runtime
from rota.client.session import Tx
from rota.core.clock import monotonic
from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown
from rota.tasks.workflows.run import Run, WorkflowJob

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

RETRY_SECONDS = 30.0
RETRY_INTERVAL = 0.1


async def call_with_retries(run: Run, operation: Callable[[*Ts], T], *args: *Ts) -> T:
    """Call an idempotent engine operation, riding out a short outage so that a finished step need not run again."""
    scope = run.job.context.session.scope(None, runtime.IS_ASYNC)
    return await _with_retries(run.job, lambda: runtime.call(scope.runner, operation, *args))


async def flush_output(job: WorkflowJob) -> None:
    """Store what a job has emitted, riding out a short outage. Log lines alone are left to the background."""
    if (unsaved := job.output) is not None and unsaved.has_unsaved_entries:
        await _with_retries(job, lambda: output.flush(job.context, [unsaved]))


async def _with_retries(job: WorkflowJob, call: Callable[[], runtime.Pending[T]]) -> T:
    give_up_at = monotonic() + RETRY_SECONDS
    while True:
        try:
            return await call()
        except (EngineBusy, EngineUnavailable, OutcomeUnknown):
            if job.lost.is_set() or monotonic() > give_up_at:
                raise
        await runtime.sleep(RETRY_INTERVAL)


async def load(run: Run, *, refresh: bool = False) -> None:
    """Read the job's checkpoints, once per run unless `refresh` is set."""
    if refresh or not run.is_loaded:
        run.record_loaded(await call_with_retries(run, run.job.context.engine.checkpoints, [run.job.claim.id]))


async def save_failures(run: Run) -> None:
    """Call this before a step or wait. It may be the reaction to a failure, so every later run must see that too."""
    for key, value in run.unsaved.copy().items():
        if key not in run.stored:
            await save(run, key, value)
        run.unsaved.pop(key, None)


async def is_saved(run: Run, key: str, value: str) -> bool:
    """Ask the store whether it has a checkpoint."""
    rows = await call_with_retries(run, run.job.context.engine.checkpoints, [run.job.claim.id], key)
    return any((row.name, row.value) == (key, value) for row in rows)


async def offer(run: Run, key: str, value: str) -> bool:
    """Add a checkpoint unless it exists. Unlike `save`, this does not count as progress."""
    is_added = await call_with_retries(run, run.job.context.engine.for_worker().signal, run.job.claim.id, key, value)
    if is_added:
        run.stored[key] = value
    return is_added


async def save(run: Run, key: str, value: str) -> None:
    """Commit a checkpoint, or end the run if its lease is lost."""
    run.check_size(key, value)
    await flush_output(run.job)
    if not await call_with_retries(run, run.job.context.engine.save_checkpoint, run.job.claim, key, value):
        raise run.suspend()
    run.record_saved(key, value)


async def stage(run: Run, key: str, value: str, tx: Tx) -> None:
    """Like `save`, in a transaction. Call `run.record_saved` once that has committed."""
    run.check_size(key, value)
    context = run.job.context
    if run.job.output is not None and run.job.output.has_unsaved_entries:
        await output.flush(context, [run.job.output], tx)
    scope = context.session.scope(tx, runtime.IS_ASYNC)
    if not await runtime.call(scope.runner, scope.bind(context.engine).save_checkpoint, run.job.claim, key, value):
        raise run.suspend()
    run.job.record_checkpoint(is_committed=False)

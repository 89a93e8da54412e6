"""Steps, loops, sleeps and signals."""

from __future__ import annotations

import functools
import inspect
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

from rota.client._async import runtime
from rota.client.session import Tx
from rota.core import units
from rota.core.checkpoints import CANCEL, CANCELLED, NO_VALUE, LoopState, StepError, add_digest, label
from rota.core.units import Duration
from rota.errors import TransactionError
from rota.tasks.workflows import checks, errors
from rota.tasks.workflows._async import storage
from rota.tasks.workflows.definitions import AtomicFunction, Signal, StepFailed, UsageError
from rota.tasks.workflows.run import Run
from rota.tasks.workflows.values import ValueCodec, check_signal, digest_arguments

# Seconds in which parallel branches get to start their next step, or to be cancelled.
BRANCH_INTERVAL = 0.01


async def step(run: Run, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return a step's stored value, calling its function first if there is none."""
    with run.enter("step", name, waits=False) as key:
        codec = ValueCodec(run.job.context.session, key, checks.check_callable(key, function))
        digest = digest_arguments(args, kwargs)
        await storage.load(run)
        if failure := run.find_failure(key):
            checks.check_arguments(run, key, digest, failure)
        elif key not in run.stored:
            call = functools.partial(function, *args, **kwargs)
            failure = await _execute(run, key, call, codec.encode, digest)
        if failure is None:
            # Decoding in the first run too means that every run sees the same value.
            return codec.decode(checks.check_arguments(run, key, digest, run.stored[key]))
        run.hold(key, failure)
    await _raise_failure(run, key, failure)


async def loop(run: Run, name: str, function: Callable[[Any], Any], start: Any, pause: Duration) -> None:
    """Call a function with its previous return value until that is `None`."""
    interval = units.not_negative(pause, "pause")
    with run.enter("loop", name, waits=interval > 0) as key:
        codec = ValueCodec(run.job.context.session, key, checks.check_callable(key, function))

        def encode(cursor: Any) -> str:
            resume_at = run.now() + interval if interval else None
            return json.dumps(LoopState(None if cursor is None else codec.encode(cursor), resume_at))

        await storage.load(run)
        failure = run.find_failure(key)
        if failure is None and key not in run.stored:
            failure = await _execute(run, key, functools.partial(function, start), encode)
        while failure is None:
            state = LoopState(*json.loads(run.stored[key]))
            if state.cursor is None:
                return
            if state.resume_at is not None and run.now() < state.resume_at and not await storage.is_cancel_pending(run):
                raise run.suspend(f"pause:{name}", state.resume_at)
            failure = await _execute(run, key, functools.partial(function, codec.decode(state.cursor)), encode)
        run.hold(key, failure)
    await _raise_failure(run, key, failure)


async def sleep(run: Run, name: str, duration: Duration) -> None:
    """Suspend the run until a deadline. A sleep is a wait for a signal that only an operator would send."""
    with run.enter("sleep", name, waits=True) as key:
        await _wait(run, key, units.duration(duration, "duration"))


async def receive(run: Run, signal: Signal[Any], timeout: Duration) -> Any:
    """Return a signal's value or `None` after the timeout, suspending the run until then."""
    with run.enter("signal", check_signal(signal).name, waits=True) as key:
        codec = ValueCodec(run.job.context.session, key, signal)
        await _wait(run, key, units.duration(timeout, "timeout"))
        return None if run.stored[key] == NO_VALUE else codec.decode(run.stored[key])


async def _wait(run: Run, key: str, timeout: int) -> None:
    """Return once the checkpoint `key` exists, unless a cancellation has written it."""
    await storage.load(run)
    await storage.save_failures(run)
    if key not in run.stored:
        deadline_key = f"deadline:{key}"
        if deadline_key not in run.stored:
            await storage.save(run, deadline_key, str(run.now() + timeout))
        # A later request finds the deadline, and signals this wait.
        is_cancelled = await storage.is_cancel_pending(run)
        if not is_cancelled and run.now() < (deadline := int(run.stored[deadline_key])):
            raise run.suspend(key, deadline)
        # Both endings are signals too, so that the store decides whether they or a sender came first.
        await storage.decide(run, key, CANCELLED if is_cancelled else NO_VALUE)
    if run.stored[key] == CANCELLED:
        run.hold_cancellation(key)
        raise run.release_cancellation(key)


async def _execute(
    run: Run, key: str, call: functools.partial[Any], encode: Callable[[Any], str], digest: str | None = None
) -> str | None:
    """Make a call and commit its return value as a checkpoint. Otherwise return its `StepError`, or `CANCELLED`."""
    if run.has_failures and run.is_branch:
        await runtime.sleep(BRANCH_INTERVAL)  # A TaskGroup may be about to cancel this branch.
    run.job.context.session.check_outside_transaction()
    await storage.save_failures(run)
    if await storage.is_cancel_pending(run) and run.hold_cancellation(key):
        return CANCELLED
    run.yield_if_due()
    staged = None
    try:
        try:
            if isinstance(call.func, AtomicFunction):
                async with call.func.begin() as tx:
                    _check_transaction(run, key, tx)
                    bound = functools.partial(call.func.function, tx, *call.args, **call.keywords)
                    staged = add_digest(digest, encode(await _call(run, key, bound)))
                    await storage.stage(run, key, staged, tx)
                run.record_saved(key, staged)
                return None
            returned = await _call(run, key, call)
        except Exception as error:
            # A commit can raise after it has succeeded, for example from an `on_commit` callback.
            if not checks.is_failure(run, error) or (staged is not None and await storage.is_saved(run, key, staged)):
                raise
            return add_digest(digest, await _record_failure(run, key, errors.find_original(error)))
        await storage.save(run, key, add_digest(digest, encode(returned)))
    except runtime.CANCELLATIONS:
        run.record_cancelled(key)
        raise
    return None


async def _record_failure(run: Run, key: str, error: BaseException) -> str:
    """Add an error to the timeline, and return it in the form that later runs may need."""
    errors.add_callers(error)
    run.causes[key] = error
    stored = errors.describe(error)
    await storage.offer(run, f"error:{len(run.stored)}:{key}", json.dumps(stored._replace(frames="")))
    return json.dumps(stored)


async def _raise_failure(run: Run, key: str, failure: str) -> NoReturn:
    """Raise a new or stored failure, once parallel steps have finished.

    Any sooner, a TaskGroup would cancel them, and the next run would start them again after the compensation.
    """
    held = CANCEL if failure == CANCELLED else key
    # Later runs have no way to repeat asyncio's cancellation, so it must not replace the failure.
    with suppress(*runtime.CANCELLATIONS):
        await runtime.sleep(BRANCH_INTERVAL if run.is_branch else 0)
        while run.must_hold(held) and not run.job.lost.is_set():
            run.check_not_suspended()
            await runtime.sleep(BRANCH_INTERVAL)
    run.check_not_suspended()
    if run.job.lost.is_set():
        raise run.suspend()
    if failure == CANCELLED:
        raise run.release_cancellation(key)
    error = StepError.decode(failure)
    raise run.release(key, StepFailed(key.partition(":")[2], error.error_type, error.message))


async def _call(run: Run, key: str, call: Callable[[], Any]) -> Any:
    with run.calling(key):
        returned = call()
        if inspect.isawaitable(returned) == runtime.IS_ASYNC:
            return await returned
    if inspect.iscoroutine(returned):
        returned.close()
    raise UsageError(
        f"{label(key)} mixes sync and async: step() and loop() take plain functions, astep() and aloop() async ones"
    )


def _check_transaction(run: Run, key: str, tx: Tx) -> None:
    """Refuse a transaction that the checkpoint cannot join, before the function has any effect."""
    if tx is None:
        raise UsageError(f"{label(key)} cannot be atomic, because begin() yields None: yield the connection or session")
    try:
        run.job.context.session.scope(tx, runtime.IS_ASYNC)
    except (TypeError, TransactionError) as error:
        raise UsageError(f"{label(key)} cannot be atomic: {error}") from error

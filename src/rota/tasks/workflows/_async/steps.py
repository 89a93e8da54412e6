"""Steps, loops, sleeps and signals."""

from __future__ import annotations

import functools
import inspect
import json
from collections.abc import Callable
from typing import Any

from rota.client._async import runtime
from rota.client.session import Tx
from rota.core import units
from rota.core.checkpoints import NO_VALUE, LoopState, label
from rota.core.units import Duration
from rota.errors import TransactionError
from rota.tasks.outcomes import Fail
from rota.tasks.workflows._async import storage
from rota.tasks.workflows.definitions import AtomicFunction, Signal
from rota.tasks.workflows.run import Run
from rota.tasks.workflows.values import ValueCodec, check_signal


async def step(run: Run, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return a step's stored value, calling its function first if there is none."""
    with run.enter("step", name, waits=False) as key:
        codec = ValueCodec(run.job.context.session, key, _check_callable(key, function))
        await storage.load(run)
        if key not in run.stored:
            await _execute(run, key, functools.partial(function, *args, **kwargs), codec.encode)
        # Decoding in the first run too means that every run sees the same value.
        return codec.decode(run.stored[key])


async def loop(run: Run, name: str, function: Callable[[Any], Any], start: Any, pause: Duration) -> None:
    """Call a function with its previous return value until that is `None`."""
    interval = units.not_negative(pause, "pause")
    with run.enter("loop", name, waits=interval > 0) as key:
        codec = ValueCodec(run.job.context.session, key, _check_callable(key, function))

        def encode(cursor: Any) -> str:
            resume_at = run.now() + interval if interval else None
            return json.dumps(LoopState(None if cursor is None else codec.encode(cursor), resume_at))

        await storage.load(run)
        if key not in run.stored:
            await _execute(run, key, functools.partial(function, start), encode)
        while (state := LoopState(*json.loads(run.stored[key]))).cursor is not None:
            if state.resume_at is not None and run.now() < state.resume_at:
                raise run.suspend(f"pause:{name}", state.resume_at)
            await _execute(run, key, functools.partial(function, codec.decode(state.cursor)), encode)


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
    """Return once the checkpoint `key` exists."""
    await storage.load(run)
    if key in run.stored:
        return
    deadline_key = f"deadline:{key}"
    if deadline_key not in run.stored:
        await storage.save(run, deadline_key, str(run.now() + timeout))
    if run.now() < (deadline := int(run.stored[deadline_key])):
        raise run.suspend(key, deadline)

    # The timeout is itself a signal, so that the store decides whether it or a sender came first.
    if await storage.call_with_retries(run, run.job.context.engine.signal, run.job.claim.id, key, NO_VALUE):
        run.stored[key] = NO_VALUE
        return
    await storage.load(run, refresh=True)
    if key not in run.stored:  # The job was cancelled.
        raise run.suspend()


async def _execute(run: Run, key: str, call: functools.partial[Any], encode: Callable[[Any], str]) -> None:
    """Make a call and commit its return value as a checkpoint."""
    run.yield_if_due()
    run.job.context.session.check_outside_transaction()
    if not isinstance(call.func, AtomicFunction):
        await storage.save(run, key, encode(await _call(run, key, call)))
        return
    async with call.func.begin() as tx:
        _check_transaction(run, key, tx)
        value = encode(await _call(run, key, functools.partial(call.func.function, tx, *call.args, **call.keywords)))
        await storage.stage(run, key, value, tx)
    run.record_saved(key, value)


async def _call(run: Run, key: str, call: Callable[[], Any]) -> Any:
    with run.calling(key):
        returned = call()
        if inspect.isawaitable(returned) == runtime.IS_ASYNC:
            return await returned
    if inspect.iscoroutine(returned):
        returned.close()
    raise Fail(
        f"{label(key)} mixes sync and async: step() and loop() take plain functions, astep() and aloop() async ones"
    )


def _check_callable(key: str, function: Any) -> Any:
    if not callable(function):
        raise Fail(f"{label(key)} needs a function, got {type(function).__name__}: pass it without calling it")
    return function


def _check_transaction(run: Run, key: str, tx: Tx) -> None:
    """Refuse a transaction that the checkpoint cannot join, before the function has any effect."""
    if tx is None:
        raise Fail(f"{label(key)} cannot be atomic, because begin() yields None: yield the connection or session")
    try:
        run.job.context.session.scope(tx, runtime.IS_ASYNC)
    except (TypeError, TransactionError) as error:
        raise Fail(f"{label(key)} cannot be atomic: {error}") from error

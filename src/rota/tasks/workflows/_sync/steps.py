# Generated from _async/steps.py by tools/make_sync.py. Do not edit.
"""Steps, loops, sleeps and signals."""

from __future__ import annotations

import functools
import inspect
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn, TypeVar

from rota.client._sync import runtime
from rota.client.session import Tx
from rota.core import units
from rota.core.checkpoints import CANCELLED, LATE, NO_VALUE, LoopState, StepError, add_digest, label
from rota.core.units import Duration
from rota.errors import TransactionError
from rota.tasks.stop_signals import DELIVERY_WINDOW, may_precede_stop_signal
from rota.tasks.workflows import checks, errors
from rota.tasks.workflows._sync import storage
from rota.tasks.workflows.definitions import AtomicFunction, Signal, StepFailed, UsageError
from rota.tasks.workflows.run import BRANCH_INTERVAL, Run
from rota.tasks.workflows.values import ValueCodec, check_signal, digest_arguments

T = TypeVar("T")


def step(run: Run, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return a step's stored value, calling its function first if there is none."""
    prepare(run, waits=False)
    with run.enter("step", name, waits=False) as key:
        codec = ValueCodec(run.job.context.session, key, checks.check_callable(key, function))
        digest = digest_arguments(args, kwargs)
        storage.load(run)
        if failure := run.find_failure(key):
            checks.check_arguments(run, key, digest, failure)
        elif key not in run.stored:
            call = functools.partial(function, *args, **kwargs)
            failure = _execute(run, key, call, codec.encode, digest)
        if failure is None:
            # Decoding in the first run too means that every run sees the same value.
            return codec.decode(checks.check_arguments(run, key, digest, run.stored[key]))
        if failure != CANCELLED:
            run.hold(key, failure)
    (_raise_cancelled(run, key) if failure == CANCELLED else _raise_failure(run, key, failure))


def loop(run: Run, name: str, function: Callable[[Any], Any], start: Any, pause: Duration) -> None:
    """Call a function with its previous return value until that is `None`."""
    interval = units.not_negative(pause, "pause")
    prepare(run, waits=interval > 0)
    with run.enter("loop", name, waits=interval > 0) as key:
        codec = ValueCodec(run.job.context.session, key, checks.check_callable(key, function))

        def encode(cursor: Any) -> str:
            resume_at = run.now() + interval if interval else None
            return json.dumps(LoopState(None if cursor is None else codec.encode(cursor), resume_at))

        storage.load(run)
        failure = run.find_failure(key)
        if failure is None and key not in run.stored:
            failure = _execute(run, key, functools.partial(function, start), encode)
        while failure is None:
            state = LoopState(*json.loads(run.stored[key]))
            if state.cursor is None:
                return
            if state.resume_at is not None and run.now() < state.resume_at and not _must_stop(run):
                raise run.suspend(f"pause:{name}", state.resume_at)
            failure = _execute(run, key, functools.partial(function, codec.decode(state.cursor)), encode)
        if failure != CANCELLED:
            run.hold(key, failure)
    (_raise_cancelled(run, key) if failure == CANCELLED else _raise_failure(run, key, failure))


def sleep(run: Run, name: str, duration: Duration) -> None:
    """Suspend the run until a deadline. A sleep is a wait for a signal that only an operator would send."""
    prepare(run, waits=True)
    with run.enter("sleep", name, waits=True) as key:
        _wait(run, key, units.duration(duration, "duration"))


def receive(run: Run, signal: Signal[Any], timeout: Duration) -> Any:
    """Return a signal's value or `None` after the timeout, suspending the run until then."""
    prepare(run, waits=True)
    with run.enter("signal", check_signal(signal).name, waits=True) as key:
        codec = ValueCodec(run.job.context.session, key, signal)
        value = _wait(run, key, units.duration(timeout, "timeout"))
        return None if value == NO_VALUE else codec.decode(value)


def prepare(run: Run, *, waits: bool) -> None:
    """Call this before entering a step or wait."""
    _reveal_handlers(run)
    while waits and run.must_hold_wait and not run.job.lost.is_set():
        runtime.sleep(BRANCH_INTERVAL)


def _reveal_handlers(run: Run) -> None:
    """Let `Run.is_shielded` see every `except` block that the caller is in.

    After asyncio has thrown an exception into a task, Python hides those of outer coroutines until it next yields.
    """
    if run.has_failures and not run.is_shielded():
        try:
            runtime.sleep(0)
        except runtime.CANCELLATIONS:
            if not run.is_requested:  # Otherwise, `Cancelled` takes its place.
                raise


def _wait(run: Run, key: str, timeout: int) -> str:
    """Return the value of the checkpoint `key` once it exists, unless a request to cancel came first."""
    storage.load(run)
    storage.save_failures(run)
    if key not in run.stored:
        if run.is_shielded():
            storage.mark_shielded(run, key)
        deadline_key = f"deadline:{key}"
        if deadline_key not in run.stored:
            storage.save(run, deadline_key, str(run.now() + timeout))
        is_cancelled = _must_stop(run)
        if not is_cancelled and run.now() < (deadline := int(run.stored[deadline_key])):
            raise run.suspend(key, deadline)
        # Both endings are signals too, so that the store decides whether they or a sender came first.
        storage.decide(run, key, CANCELLED if is_cancelled else NO_VALUE)
    value = run.stored[key]
    if value == CANCELLED or (value.startswith(LATE) and not run.is_shielded()):
        raise run.cancel(key)
    return value.removeprefix(LATE)


def _must_stop(run: Run) -> bool:
    return not run.is_shielded() and storage.is_cancel_requested(run)


def _execute(
    run: Run, key: str, call: functools.partial[Any], encode: Callable[[Any], str], digest: str | None = None
) -> str | None:
    """Make a call and commit its return value as a checkpoint. Otherwise return its `StepError`, or `CANCELLED`."""
    run.job.context.session.check_outside_transaction()
    if run.is_shielded():
        _protect(run, lambda: storage.save_failures(run))
        run.yield_if_due()
        return _protect(run, lambda: _perform(run, key, call, encode, digest))
    if run.is_requested:
        return CANCELLED
    if run.has_failures and run.is_branch:
        runtime.sleep(BRANCH_INTERVAL)  # A TaskGroup may be about to cancel this branch.
    storage.save_failures(run)
    if storage.is_cancel_requested(run):
        return CANCELLED
    run.yield_if_due()
    return _perform(run, key, call, encode, digest)


def _protect(run: Run, function: Callable[[], runtime.Pending[T]]) -> T:
    """Do shielded work. Once a branch has seen an error, it may end and have a TaskGroup cancel the others."""
    if run.has_failures and run.has_branches:
        return runtime.run_protected(function, run.must_interrupt)
    return function()


def _perform(
    run: Run, key: str, call: functools.partial[Any], encode: Callable[[Any], str], digest: str | None
) -> str | None:
    staged = None
    try:
        try:
            if isinstance(call.func, AtomicFunction):
                with call.func.begin() as tx:
                    _check_transaction(run, key, tx)
                    bound = functools.partial(call.func.function, tx, *call.args, **call.keywords)
                    staged = add_digest(digest, encode(_call(run, key, bound)))
                    storage.stage(run, key, staged, tx)
                run.record_saved(key, staged)
                return None
            returned = _call(run, key, call)
        except Exception as error:
            if may_precede_stop_signal(errors.find_original(error)):
                runtime.sleep(DELIVERY_WINDOW)
            # A commit can raise after it has succeeded, for example from an `on_commit` callback.
            if not checks.is_failure(run, error) or (staged is not None and storage.is_saved(run, key, staged)):
                raise
            return add_digest(digest, _record_failure(run, key, errors.find_original(error)))
        storage.save(run, key, add_digest(digest, encode(returned)))
    except runtime.CANCELLATIONS:
        run.record_cancelled(key)
        raise
    return None


def _record_failure(run: Run, key: str, error: BaseException) -> str:
    """Add an error to the timeline, and return it in the form that later runs may need."""
    errors.add_callers(error)
    run.causes[key] = error
    stored = errors.describe(error)
    storage.offer(run, f"error:{len(run.stored)}:{key}", json.dumps(stored._replace(frames="")))
    return json.dumps(stored)


def _raise_failure(run: Run, key: str, failure: str) -> NoReturn:
    """Raise a new or stored failure, once parallel steps have finished.

    Any sooner, a TaskGroup would cancel them, and the next run would start them again after the compensation.
    """
    # Later runs have no way to repeat asyncio's cancellation, so it must not replace the failure.
    with suppress(*runtime.CANCELLATIONS):
        runtime.sleep(BRANCH_INTERVAL if run.is_branch else 0)
        while run.must_hold(key) and not run.job.lost.is_set():
            run.check_not_suspended()
            runtime.sleep(BRANCH_INTERVAL)
    run.check_not_suspended()
    if run.job.lost.is_set():
        raise run.suspend()
    error = StepError.decode(failure)
    raise run.release(key, StepFailed(key.partition(":")[2], error.error_type, error.message))


def _raise_cancelled(run: Run, key: str) -> NoReturn:
    """Raise `Cancelled` once the other branches allow it, even if asyncio cancels this one meanwhile."""
    is_interrupted = False
    while run.must_hold_cancellation(is_interrupted=is_interrupted) and not run.job.lost.is_set():
        run.check_not_suspended()
        try:
            runtime.sleep(BRANCH_INTERVAL)
        except runtime.CANCELLATIONS:
            is_interrupted = True
    run.check_not_suspended()
    raise run.suspend() if run.job.lost.is_set() else run.cancel(key)


def _call(run: Run, key: str, call: Callable[[], Any]) -> Any:
    with run.calling(key):
        returned = call()
        if inspect.isawaitable(returned) == runtime.IS_ASYNC:
            return returned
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

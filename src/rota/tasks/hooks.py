"""Hook signatures, and calling the `on_enqueue` hooks. The worker calls the outcome hooks."""

from __future__ import annotations

import contextvars
import dataclasses
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Literal

from rota.model.job_spec import JobSpec
from rota.model.task_calls import TaskCall
from rota.utils.decorators import check_not_exiting_early
from rota.utils.threads import call_elsewhere

Hook = Callable[..., Any]
HookName = Literal["on_enqueue", "on_success", "on_retry", "on_dead"]

_PARAMETERS: dict[HookName, tuple[str, ...]] = {
    "on_enqueue": ("spec",),
    "on_success": ("job", "result"),
    "on_retry": ("job", "error"),
    "on_dead": ("job", "error"),
}


def check_hook(name: HookName, hook: Hook) -> None:
    """Raise TypeError unless the function can be called with the arguments of this kind of hook."""
    parameters = _PARAMETERS[name]
    expected = f"@app.{name} needs a function that takes ({', '.join(parameters)})"
    label = getattr(hook, "__qualname__", repr(hook))
    if inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook):
        raise TypeError(f"{expected}, got the generator {label}: use @app.around to wrap a job")
    check_not_exiting_early(hook)
    try:
        inspect.signature(hook).bind(*parameters)
    except TypeError as error:
        raise TypeError(f"{expected}, got {label}: {error}") from None
    except ValueError, NameError:
        # Some built-ins have no signature, and lazy annotations may name types that exist only for type checkers.
        return


def run_enqueue_hooks(hooks: Sequence[Hook], spec: JobSpec[Any]) -> JobSpec[Any]:
    """Return a copy of the spec with the headers that the hooks add."""
    for hook in hooks:
        spec = _with_own_headers(spec)
        if inspect.isawaitable(returned := hook(spec)):
            _run_to_completion(returned)
    return spec


async def arun_enqueue_hooks(hooks: Sequence[Hook], spec: JobSpec[Any]) -> JobSpec[Any]:
    """Async version of `run_enqueue_hooks`."""
    for hook in hooks:
        spec = _with_own_headers(spec)
        if inspect.isawaitable(returned := hook(spec)):
            await returned
    return spec


def _with_own_headers(spec: JobSpec[Any]) -> JobSpec[Any]:
    payload = spec.given_payload if isinstance(spec, TaskCall) else spec.payload
    return dataclasses.replace(spec, payload=payload, headers=dict(spec.headers or {}))


def _run_to_completion(awaitable: Awaitable[Any]) -> None:
    """Await from sync code. This takes a helper thread, because the calling thread may be running an event loop."""
    import asyncio

    context = contextvars.copy_context()
    call_elsewhere("rota-hook", lambda: context.run(asyncio.run, asyncio.wait_for(awaitable, None))).result()

"""What happens to an app's job before it is stored: its `on_enqueue` hooks run, and its times are checked."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from rota.client.options import check_can_run
from rota.model.job_spec import JobSpec
from rota.tasks.hooks import arun_enqueue_hooks, run_enqueue_hooks
from rota.tasks.registry import Registry
from rota.utils.threads import to_thread


def prepare(root: Registry, spec: JobSpec[Any], *, is_callback: bool = False) -> JobSpec[Any]:
    """Run the `on_enqueue` hooks for a job, check that it can run, and return the spec to store."""
    return check_times(root, apply_hooks(root, spec), is_callback)


async def aprepare(root: Registry, spec: JobSpec[Any], *, is_callback: bool = False) -> JobSpec[Any]:
    """Async version of `prepare`."""
    return check_times(root, await aapply_hooks(root, spec), is_callback)


def apply_hooks(root: Registry, spec: JobSpec[Any]) -> JobSpec[Any]:
    """Return a job as its `on_enqueue` hooks leave it."""
    if root.discovery is not None:
        root.discover()
    return run_enqueue_hooks(hooks, spec) if (hooks := root.enqueue_hooks(spec.name)) else spec


async def aapply_hooks(root: Registry, spec: JobSpec[Any]) -> JobSpec[Any]:
    """Async version of `apply_hooks`."""
    if root.discovery is not None:
        await to_thread(root.discover)  # On the loop, a module could not use Django's ORM.
    return await arun_enqueue_hooks(hooks, spec) if (hooks := root.enqueue_hooks(spec.name)) else spec


def check_times(root: Registry, spec: JobSpec[Any], is_callback: bool) -> JobSpec[Any]:
    """Refuse a job that would expire before it is due. In eager mode, then drop its delay."""
    if spec.expires is not None:
        # A callback's expiry counts from the end of its batch, which is not known yet.
        needs_clock = spec.run_at is not None and not is_callback
        check_can_run(spec, root.own_binding.store.session.engine.now() if needs_clock else None)
    if root.eager is None:
        return spec
    root.queue(spec.queue).context.new_job(spec)  # A time that production refuses must fail the test too.
    return replace(spec, delay=None, run_at=None)

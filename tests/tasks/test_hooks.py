"""Hook registration and `on_enqueue`. The worker's tests cover the outcome hooks in each executor."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextvars import ContextVar, copy_context
from typing import Any

import pytest

import rota

request_id: ContextVar[str] = ContextVar("request_id")


async def enqueue_on_a_loop(task: Any) -> None:
    task.enqueue(2)


PATHS: dict[str, Callable[[rota.App, Any], Any]] = {
    "enqueue": lambda app, task: task.enqueue(2),
    "enqueue on a loop": lambda app, task: asyncio.run(enqueue_on_a_loop(task)),
    "aenqueue": lambda app, task: asyncio.run(task.aenqueue(2)),
    "by_name": lambda app, task: app.by_name("send").enqueue(order=2),
    "enqueue_many": lambda app, task: app.enqueue_many([task.item(1), task.item(2)]),
    "aenqueue_many": lambda app, task: asyncio.run(app.aenqueue_many([task.item(1), task.using(queue="b").item(2)])),
    "start_batch": lambda app, task: app.start_batch([task.item(1)], then=task.item(2)),
    "astart_batch": lambda app, task: asyncio.run(app.astart_batch([task.item(1)], then=task.item(2))),
}


@pytest.fixture
def send(app: rota.App) -> Any:
    app.queue("b")
    return app.task(lambda order: None, name="send", keep_done=60)


@pytest.mark.parametrize("path", PATHS)
def test_sync_and_async_hooks_add_headers_on_every_path(app: rota.App, send: Any, path: str) -> None:
    @app.on_enqueue
    def first(spec: rota.JobSpec) -> None:
        spec.headers["trail"] = f"{spec.name}"

    @app.on_enqueue
    async def second(spec: rota.JobSpec) -> None:
        await asyncio.sleep(0)
        spec.headers["trail"] += f" {request_id.get()}"

    context = copy_context()
    context.run(request_id.set, "r1")
    with app.testing() as jobs:
        context.run(PATHS[path], app, send)
        app.drain()

        assert {job.headers["trail"] for job in jobs.records()} == {"send r1"}


@pytest.mark.parametrize("path", PATHS)
def test_an_exception_in_on_enqueue_stores_nothing(app: rota.App, send: Any, path: str) -> None:
    @app.on_enqueue
    def reject(spec: rota.JobSpec) -> None:
        if spec.payload["order"] == 2:
            raise PermissionError

    with app.testing() as jobs:
        with pytest.raises(PermissionError):
            PATHS[path](app, send)

        assert (jobs.records(), app.store.batches()) == ([], [])


def test_hooks_do_not_modify_the_callers_headers(app: rota.App, send: Any) -> None:
    app.on_enqueue(lambda spec: spec.headers.update(added="yes"))
    item = send.using(headers={"own": "yes"}).item(1)

    (result,) = app.enqueue_many([item])

    assert (item.headers, result.record().headers) == ({"own": "yes"}, {"own": "yes", "added": "yes"})


def test_scheduled_jobs_get_the_headers(app: rota.App, send: Any) -> None:
    app.on_enqueue(lambda spec: spec.headers.update(release="7"))
    app.schedule(60, send.item(1))
    with app.testing() as jobs:
        app.drain()
        jobs.clock.advance(60)
        app.drain()

        assert [job.headers["release"] for job in jobs.records()] == ["7"]


def test_a_librarys_hooks_apply_only_to_its_own_tasks(app: rota.App, send: Any) -> None:
    library = rota.App()
    index = library.task(lambda: None, name="index")
    library.on_enqueue(lambda spec: spec.headers.update(library="yes"))
    app.on_enqueue(lambda spec: spec.headers.update(app="yes"))
    app.include(library)

    assert list(send.enqueue(1).record().headers) == ["app"]
    assert list(index.enqueue().record().headers) == ["app", "library"]


@pytest.mark.parametrize(
    ("name", "parameters"),
    [("on_enqueue", "spec"), ("on_success", "job, result"), ("on_retry", "job, error"), ("on_dead", "job, error")],
)
def test_wrong_signatures_are_rejected_at_registration(app: rota.App, name: str, parameters: str) -> None:
    def generator(*args: Any) -> Iterator[None]:
        yield

    for hook in (lambda: None, lambda a, b, c: None, lambda *args, sender: None, generator, "text"):
        with pytest.raises(TypeError, match=rf"{name} needs a function that takes \({parameters}\)"):
            getattr(app, name)(hook)

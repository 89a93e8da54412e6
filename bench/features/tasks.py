"""Enqueueing and running tasks."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from functools import partial

import pydantic

import rota
from bench.features.measure import Work, anothing, case, drain, nothing


class Line(pydantic.BaseModel):
    sku: str
    cents: int
    tags: list[str]


@case(1_000)
def jobs(app: rota.App, url: str, n: int) -> Iterator[Work]:
    for interface, task in (("sync", app.task(nothing)), ("async", app.task(anothing))):
        app.enqueue_many(task.item(index) for index in range(n))
        yield drain(f"No-op job, {interface}", app, n)


@case(100)
def large_payloads(app: rota.App, url: str, n: int) -> Iterator[Work]:
    item = app.task(nothing).item(os.urandom(50_000).hex())
    for _ in range(n // 50):
        app.enqueue_many([item] * 50)
    yield drain("Job with 100 KB", app, n)


@case(400)
def rate_limit(app: rota.App, url: str, n: int) -> Iterator[Work]:
    app.queue("default", rate=f"{n}/s")
    app.enqueue_many([app.task(nothing).item()] * 2 * n)
    yield drain("Job behind a rate limit of that many a second", app, 2 * n, max_jobs=2 * n)


@case(500)
def ordered_groups(app: rota.App, url: str, n: int) -> Iterator[Work]:
    app.queue("default", ordered=True, concurrency=40)
    task = app.task(nothing)
    app.enqueue_many(task.using(group=f"g{index % 40}").item() for index in range(n))
    yield drain("Job in 40 ordered groups", app, n)
    app.enqueue_many([task.using(group="g").item()] * (n // 5))
    yield drain("Job in one ordered group", app, n // 5)


@case(100)
def arguments(app: rota.App, url: str, n: int) -> Iterator[Work]:
    @app.task
    def dicts(lines: list[dict]) -> None: ...

    @app.task
    def models(lines: list[Line]) -> None: ...

    lines = [{"sku": f"s{index}", "cents": index, "tags": ["a", "b"]} for index in range(n)]
    yield Work("Record in `Queue.enqueue`", partial(app.store.queue("raw").enqueue, lines), n)
    yield Work("Dict in a task's argument", partial(dicts.enqueue, lines), n)
    yield Work("Model in a task's argument", partial(models.enqueue, [Line(**line) for line in lines]), n)


@case(30)
def enqueues(app: rota.App, url: str, n: int) -> Iterator[Work]:
    task = app.task(nothing)

    async def aenqueue() -> None:
        for index in range(n):
            await task.aenqueue(index)

    yield Work("One enqueue, sync", lambda: [task.enqueue(index) for index in range(n)], n)
    yield Work("One enqueue, async", lambda: asyncio.run(aenqueue()), n)


@case(100)
def model_jobs(app: rota.App, url: str, n: int) -> Iterator[Work]:
    @app.task
    def models(lines: list[Line]) -> None: ...

    app.enqueue_many([models.item([Line(sku=f"s{index}", cents=index, tags=["a", "b"]) for index in range(n)])] * 50)
    yield drain("Model in a running job's argument", app, 50 * n)


@case(20)
def programs(app: rota.App, url: str, n: int) -> Iterator[Work]:
    tasks = "".join(f"@app.task\ndef task{index}(value: int) -> None: ...\n" for index in range(n))
    for interface, call in (("sync", "task0.enqueue(1)"), ("async", "import asyncio; asyncio.run(task0.aenqueue(1))")):
        arguments = [sys.executable, "-c", f"import rota\napp = rota.App({url!r})\n{tasks}{call}"]
        title = f"Start of a program with that many tasks, to its first enqueue, {interface}"
        yield Work(title, partial(subprocess.run, arguments, check=True), 1)


@case(100)
def waiting(app: rota.App, url: str, n: int) -> Iterator[Work]:
    results = app.enqueue_many([app.task(keep_done=60)(nothing).item()] * n)

    async def wait() -> None:
        await asyncio.gather(*(result.aget(wait=2) for result in results), return_exceptions=True)

    yield Work("Result that is awaited for 2 s", lambda: asyncio.run(wait()), n)


@case(50)
def schedules(app: rota.App, url: str, n: int) -> Iterator[Work]:
    task = app.task(nothing)
    for index in range(n):
        app.store.schedules.put(f"s{index}", 1, task.item(index))
    yield drain("Run of a schedule", app, n, max_jobs=n)

"""The cost of each feature through each of its interfaces, at a usual size and at ten times that size.

A case prepares an empty store, and then yields the work to measure, with the number of items that it handles.
"""

import asyncio
import itertools
import logging
import os
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import NamedTuple

import pydantic

import rota
from bench.processes import cpu_seconds, spawn
from bench.servers import Server
from bench.workloads import Samples

SCALES = (1, 10)
PREFIX = "feature: "
# The system counts CPU time in steps of 10 ms, so short work is repeated for this long.
MIN_SECONDS = 0.25


class Work(NamedTuple):
    title: str
    run: Callable[[], object]
    items: int
    can_repeat: bool = True


Case = Callable[[rota.App, str, int], Iterator[Work]]
CASES: dict[Case, int] = {}


def case(size: int) -> Callable[[Case], Case]:
    def register(function: Case) -> Case:
        CASES[function] = size
        return function

    return register


def drain(title: str, app: rota.App, items: int, **options: object) -> Work:
    return Work(title, partial(app.run, signals=False, **options or {"burst": True}), items, can_repeat=False)


def command(url: str, *arguments: object) -> None:
    subprocess.run([sys.executable, "-m", "rota", *map(str, arguments), "--url", url], capture_output=True, check=True)


@contextmanager
def dashboard(url: str) -> Iterator[Callable[[str], bytes]]:
    """Yield a function that gets a page from `rota web`."""
    arguments = [sys.executable, "-u", "-m", "rota", "web", "--url", url, "--port", "0"]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    with spawn(arguments, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as server:
        sign_in = next(line.strip() for line in server.stdout if line.startswith("http://127.0.0.1:"))
        opener.open(sign_in).read()
        yield lambda path: opener.open(sign_in.partition("/?")[0] + path).read()


def nothing(value: object = None) -> None: ...


async def anothing(value: object = None) -> None: ...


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


@case(20)
def steps(app: rota.App, url: str, n: int) -> Iterator[Work]:
    @app.task
    def count() -> None:
        for index in range(n):
            rota.current_job().step(f"step-{index}", nothing, index)

    @app.task
    async def acount() -> None:
        for index in range(n):
            await rota.current_job().astep(f"step-{index}", anothing, index)

    for interface, task in (("sync", count), ("async", acount)):
        app.enqueue_many([task.item()] * 10)
        yield drain(f"Step of ten workflows, {interface}", app, 10 * n)


@case(100)
def replay(app: rota.App, url: str, n: int) -> Iterator[Work]:
    runs = itertools.count()

    @app.task(max_attempts=1_000)
    def repeat() -> None:
        for index in range(n):
            rota.current_job().step(f"step-{index}", nothing, index)
        if (run := next(runs)) < 30:
            raise rota.Retry(delay=0 if run else 3_600)

    result = repeat.enqueue()
    app.run(burst=True, signals=False)
    app.store.queue("default").run_now(result.id)
    yield drain("Replayed step", app, 30 * n)


@case(30)
def parents(app: rota.App, url: str, n: int) -> Iterator[Work]:
    child, finished = app.task(nothing), []

    @app.task
    def parent() -> None:
        rota.current_job().gather("children", [child.item(index) for index in range(3)])
        finish()

    @app.task
    async def aparent() -> None:
        await rota.current_job().agather("children", [child.item(index) for index in range(3)])
        finish()

    def finish() -> None:
        finished.append(None)
        if len(finished) % n == 0:
            app.stop()

    for interface, task in (("sync", parent), ("async", aparent)):
        app.enqueue_many([task.item()] * n)
        yield drain(f"Parent of three children, {interface}", app, n, burst=False)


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


@case(900)
def listings(app: rota.App, url: str, n: int) -> Iterator[Work]:
    queue = app.store.queue("default")
    ids = queue.enqueue_many(rota.JobSpec(index, group="busy") for index in range(n))
    page = {"group": "busy", "after": ids[n // 2]}

    async def read_pages() -> None:
        for _ in range(10):
            await app.store.as_async().queue("default").jobs(**page)

    yield Work("Page of a group, sync", partial(queue.jobs, **page), 1)
    yield Work("Page of a group, async", lambda: asyncio.run(read_pages()), 10)
    yield Work("Page of a group, `rota jobs`", partial(command, url, "jobs", "default", "--group", "busy"), 1)
    with dashboard(url) as get:
        yield Work("Page of a group, HTTP", partial(get, "/jobs?queue=default&group=busy"), 1)
        yield Work("Fruitless search, HTTP", partial(get, "/search?q=absent"), 1)
    yield Work("Start of `rota enqueue`", partial(command, url, "enqueue", "default", 1), 1)
    yield Work(
        "ID in `rota cancel`", partial(command, url, "cancel", "default", *ids[: n // 10]), n // 10, can_repeat=False
    )


@case(20)
def gauges(app: rota.App, url: str, n: int) -> Iterator[Work]:
    for index in range(n):
        app.store.queue(f"q{index}").enqueue_many(range(5))
    with dashboard(url) as get:
        yield Work("Queue in `/metrics`", partial(get, "/metrics"), n)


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


def cost_per_item(server: Server) -> Samples:
    """Measure the CPU microseconds of this process and its children, which include the server."""
    logging.disable(logging.WARNING)
    for (run_case, size), scale in itertools.product(CASES.items(), SCALES):
        url = server.reset()
        url = f"{url}?create=true" if url.startswith("postgresql") else url
        with closing(rota.App(url)) as app:
            app.store.now()
            for work in run_case(app, url, size * scale):
                yield "Rota", {f"{PREFIX}{work.title}|{size}|{scale}": _measure(work) / work.items * 1e6}


def _measure(work: Work) -> float:
    if work.can_repeat:
        work.run()  # Warm up imports, schemas and query plans.
    before, deadline = cpu_seconds(os.getpid()), time.monotonic() + MIN_SECONDS
    runs = 0
    while not runs or (work.can_repeat and time.monotonic() < deadline):
        work.run()
        runs += 1
    return (cpu_seconds(os.getpid()) - before) / runs

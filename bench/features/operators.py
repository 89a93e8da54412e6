"""Commands, pages and metrics."""

import asyncio
from collections.abc import Iterator
from functools import partial

import rota
from bench.features.measure import Work, case, command, dashboard, once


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


@case(900)
def cancels(app: rota.App, url: str, n: int) -> Iterator[Work]:
    ids = app.store.queue("default").enqueue_many(rota.JobSpec(index, group="busy") for index in range(n))
    yield once("ID in `rota cancel`", partial(command, url, "cancel", "default", *ids), n)


@case(20)
def gauges(app: rota.App, url: str, n: int) -> Iterator[Work]:
    for index in range(n):
        app.store.queue(f"q{index}").enqueue_many(range(5))
    with dashboard(url) as get:
        yield Work("Queue in `/metrics`", partial(get, "/metrics"), n)

"""Steps, children, messages, streams, reruns and backfills."""

import asyncio
import itertools
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial

import rota
from bench.features.measure import Work, anothing, case, drain, nothing, once

CHAT = rota.Inbox("chat", str)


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


@case(20)
def step_options(app: rota.App, url: str, n: int) -> Iterator[Work]:
    app.store.set_limit("tokens", rate="1000000/s burst 1000000")
    kinds = {"its own attempts": {"max_attempts": 3}, "a timeout": {"timeout": 60}, "a quota": {"spend": {"tokens": 1}}}

    @app.task
    async def count(kind: str) -> None:
        job = rota.current_job()
        with job.step_options(**kinds[kind]):
            for index in range(n):
                await job.astep(f"step-{index}", anothing, index)

    for kind in kinds:
        app.enqueue_many([count.item(kind)] * 10)
        yield drain(f"Async step with {kind}", app, 10 * n)


@case(20)
def dags(app: rota.App, url: str, n: int) -> Iterator[Work]:
    child, names = app.task(nothing), [f"node-{index}" for index in range(n)]
    shapes = {
        "chain": {name: [before] for before, name in itertools.pairwise(names)},
        "tree": {name: [names[(index - 1) // 3]] for index, name in enumerate(names) if index},
    }

    @app.task
    def pipeline(shape: str) -> None:
        rota.current_job().dag("all", dict.fromkeys(names, child.item()), after=shapes[shape])
        app.stop()

    for shape in shapes:
        pipeline.enqueue(shape)
        yield drain(f"Node of a DAG, in a {shape}", app, n, burst=False)


def start_agent(app: rota.App, turns: int) -> rota.Result:
    @app.task(inbox=CHAT, keep_done=60)
    def agent() -> None:
        job = rota.current_job()
        for turn in range(turns):
            job.step(f"answer-{turn}", job.emit, job.receive(CHAT, timeout=3_600))

    return agent.enqueue()


@case(20)
def messages(app: rota.App, url: str, n: int) -> Iterator[Work]:
    result = start_agent(app, n)
    yield once("Message that is sent", lambda: [result.send(CHAT, "hello", key=str(turn)) for turn in range(n)], n)
    yield drain("Message that is received and answered at once", app, n)


@case(20)
def conversations(app: rota.App, url: str, n: int) -> Iterator[Work]:
    def converse() -> None:
        answers = result.stream(wait=60)
        for turn in range(n):
            result.send(CHAT, "hello", key=str(turn))
            next(answers)
        result.get(wait=60)

    result = start_agent(app, n)
    worker = threading.Thread(target=app.run, kwargs={"signals": False})
    worker.start()
    yield once("Turn of a conversation, with its replay", converse, n)
    app.stop()
    worker.join()


@case(1_000)
def streams(app: rota.App, url: str, n: int) -> Iterator[Work]:
    @app.task(keep_done=60)
    def talk() -> None:
        for index in range(n):
            rota.current_job().emit({"token": index})

    async def aread() -> None:
        async for _ in result.astream(follow=False):
            pass

    result = talk.enqueue()
    yield drain("Entry that is emitted", app, n)
    yield Work("Entry that is read, sync", lambda: list(result.stream(follow=False)), n)
    yield Work("Entry that is read, async", lambda: asyncio.run(aread()), n)


@case(20)
def reruns(app: rota.App, url: str, n: int) -> Iterator[Work]:
    @app.task(keep_done=600)
    def article() -> None:
        for index in range(n + 1):
            rota.current_job().step(f"step-{index}", nothing, index)

    job_id = article.enqueue().id
    app.run(burst=True, signals=False)
    yield Work("Step that a rerun copies", partial(app.store.rerun, job_id, from_step=f"step-{n}"), n)


@case(100)
def backfills(app: rota.App, url: str, n: int) -> Iterator[Work]:
    app.store.schedules.put("report", "@hourly", app.task(nothing).item())
    start, keys = datetime(2020, 1, 1, tzinfo=UTC), map(str, itertools.count())
    backfill = partial(app.store.schedules.backfill, "report", start, start + timedelta(hours=n))
    yield Work("Run of a backfill", lambda: backfill(key=next(keys)), n)

"""One small program with a version, an inbox, step options, a quota, a DAG, a backfill, a rerun and a stream.

`Studio.start` leaves each of them half done, and `Studio.finish` checks that it goes on from there, perhaps in another
store. Neither needs time to pass. A step's only effect is an entry in its job's stream, so the tasks can run anywhere.
The sample stores in `tests/releases` contain what `start` writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import pytest

import rota

QUEUE, SLOW_QUEUE = QUEUES = ("studio", "studio-slow")
TENANT, QUOTA, SCHEDULE = "acme", "tokens:acme", "yearly"
SECRET = "classified"
"""Part of every argument, message and result."""
CHAT = rota.Inbox("chat", str)
MONTH = 30 * 86_400
YEARS = datetime(2020, 1, 1, tzinfo=UTC), datetime(2022, 1, 1, tzinfo=UTC)


def say(text: str) -> str:
    rota.current_job().emit(text)
    return text


def agent(greeting: str) -> int:
    job = rota.current_job()
    job.step("greet", say, greeting)
    job.sleep("idle", MONTH, until=CHAT)
    for turn in range(3):
        with job.step_options(max_attempts=1):
            job.step(f"turn {turn}", say, job.receive(CHAT, timeout=MONTH))
    return job.version


def spender(text: str) -> None:
    job = rota.current_job()
    with job.step_options(spend={QUOTA: 10}):
        job.step("first", say, f"{text} 1")
        job.step("second", say, f"{text} 2")


async def ask(text: str) -> None:
    say(text)
    raise rota.Retry(delay=MONTH)


async def fall_back(text: str) -> str:
    job = rota.current_job()
    with suppress(rota.StepFailed), job.step_options(max_attempts=2):
        await job.astep("large", ask, text)
    with suppress(rota.StepFailed), job.step_options(timeout=0.01, max_attempts=1):
        await job.astep("small", asyncio.sleep, MONTH)
    return "gave up"


def join(*parts: str) -> str:
    return say("+".join(parts))


def pipeline(text: str) -> str:
    job = rota.current_job()
    node = Studio.latest.join
    nodes = {"fast": node.item(text), "slow": node.using(queue=SLOW_QUEUE).item("slow"), "both": node.item}
    return job.dag("etl", nodes, after={"both": ["fast", "slow"]})["both"]


def report(text: str) -> str:
    return f"{text} {rota.current_job().scheduled_at('Asia/Tokyo'):%Y %H:%M}"


def article(text: str) -> list[str]:
    job = rota.current_job()
    return [job.step(name, say, f"{text} {name}") for name in ("research", "outline", "draft")]


def ramble(text: str) -> None:
    rota.current_job().step("begin", say, text)
    say("x" * 2**24)


class Studio:
    """Declares the tasks on an app. `run` runs the jobs that are ready, and `processes` applies to the sync tasks."""

    PARTS = ("inbox", "quota", "attempts", "dag", "backfill", "rerun", "stream")
    latest: Studio
    """The instance whose tasks `pipeline` uses."""

    def __init__(self, app: rota.App, run: Callable[[], object] | None = None, *, processes: bool = False) -> None:
        self.app, self.run = app, run or (lambda: app.drain(raises=False))
        options: dict[str, Any] = {"queue": QUEUE, "keep_done": MONTH}
        self.fall_back = app.task(fall_back, name="fall_back", **options)
        options["processes"] = processes
        self.agent = app.task(agent, name="agent", version=2, inbox=CHAT, **options)
        self.spender, self.join, self.pipeline, self.report, self.article, self.ramble = (
            app.task(function, name=function.__name__, **options)
            for function in (spender, join, pipeline, report, article, ramble)
        )
        app.queue(SLOW_QUEUE)
        Studio.latest = self

    @property
    def store(self) -> rota.Store:
        return self.app.store

    def start(self, *parts: str) -> None:
        self._play("start", parts or self.PARTS)

    def finish(self, *parts: str) -> None:
        self._play("finish", parts or self.PARTS)

    def _play(self, act: str, parts: tuple[str, ...]) -> None:
        """Each part is a generator, which yields to have jobs run. All parts share those runs."""
        scripts = [getattr(self, f"_{act}_{part}")() for part in parts]
        while scripts := [script for script in scripts if next(script, "ended") != "ended"]:
            self.run()

    def results(self, task: Any) -> list[rota.Result[Any]]:
        jobs = self.store.queue(QUEUE).jobs(where=rota.JobFilter(name=task.name))
        return [task.get_result(job_id) for job_id in sorted(job.id for job in jobs)]

    def _enqueue(self, task: Any) -> rota.Result[Any]:
        return task.using(group=TENANT).enqueue(SECRET)

    def _start_inbox(self):
        result = self._enqueue(self.agent)
        yield
        assert result.send(CHAT, f"{SECRET} read", key="1")
        yield
        assert result.send(CHAT, f"{SECRET} unread", key="2")
        self.store.queue(QUEUE).update([result.id], run_at=self.store.session.engine.now() / 1e6 + MONTH)

    def _finish_inbox(self):
        (result,) = self.results(self.agent)
        assert self.store.queue(QUEUE).explain(result.id).version == 2
        assert all(result.send(CHAT, f"{SECRET} {key}", key=key) for key in "123")
        self.store.queue(QUEUE).run_now(result.id)
        yield
        assert result.get(0) == 2
        assert said(result) == [SECRET, f"{SECRET} read", f"{SECRET} unread", f"{SECRET} 3"]
        assert not result.send(CHAT, "late", key="4")

    def _start_quota(self):
        self.store.set_limit(QUOTA, rate="1/d")
        self._enqueue(self.spender)
        yield

    def _finish_quota(self):
        (result,), queue = self.results(self.spender), self.store.queue(QUEUE)
        queue.run_now(result.id)
        yield
        assert (queue.explain(result.id).quota, said(result)) == (QUOTA, [f"{SECRET} 1"])
        assert self.store.delete_limit(QUOTA)
        self.store.set_limit(QUOTA, rate="1/d")
        queue.run_now(result.id)
        yield
        assert (result.get(0), said(result)) == (None, [f"{SECRET} 1", f"{SECRET} 2"])

    def _start_attempts(self):
        self._enqueue(self.fall_back)
        yield

    def _finish_attempts(self):
        (result,) = self.results(self.fall_back)
        self.store.queue(QUEUE).run_now(result.id)
        yield
        assert (result.get(0), said(result)) == ("gave up", [SECRET] * 2)

    def _start_dag(self):
        self.store.queue(SLOW_QUEUE).pause(reason="holds up a node")
        self._enqueue(self.pipeline)
        yield

    def _finish_dag(self):
        self.store.queue(SLOW_QUEUE).resume()
        yield
        assert [result.get(0) for result in self.results(self.pipeline)] == [f"{SECRET}+slow"]
        assert [said(result) for result in self.results(self.join)] == [[SECRET], [f"{SECRET}+slow"]]

    def _start_backfill(self):
        self.store.schedules.put(SCHEDULE, "@yearly", self.report.using(group=TENANT).item(SECRET))
        assert len(self.store.schedules.backfill(SCHEDULE, YEARS[0], YEARS[0].replace(month=2))) == 1
        yield

    def _finish_backfill(self):
        assert len(self.store.schedules.backfill(SCHEDULE, *YEARS)) == 1
        yield
        assert [each.get(0) for each in self.results(self.report)] == [
            f"{SECRET} {year} 09:00" for year in (2020, 2021)
        ]

    def _start_rerun(self):
        result = self._enqueue(self.article)
        yield
        self.store.rerun(result.id, from_step="draft")
        yield

    def _finish_rerun(self):
        """The second rerun depends on the order of the first one's copies, which all have the same time."""
        self.store.rerun(self.results(self.article)[-1].id, from_step="outline")
        yield
        steps = [f"{SECRET} {name}" for name in ("research", "outline", "draft")]
        runs = [(result.get(0), said(result)) for result in self.results(self.article)]
        assert runs == [(steps, steps), (steps, steps[2:]), (steps, steps[1:])]

    def _start_stream(self):
        self._enqueue(self.ramble)
        yield

    def _finish_stream(self):
        yield
        (result,) = self.results(self.ramble)
        entries = result.stream(wait=0)
        assert next(entries).value == SECRET
        with pytest.raises(rota.StreamTruncated):
            next(entries)


def said(result: rota.Result[Any]) -> list[str]:
    return [entry.value for entry in result.stream(follow=False)]

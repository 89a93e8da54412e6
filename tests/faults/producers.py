"""Concurrent producers that keep every queue busy, and record what became of each call."""

from __future__ import annotations

import asyncio
import itertools
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

import rota
from faults import workload
from faults.history import Enqueue
from faults.workload import KEEP, LEASE, app

THREADS = 4
ASYNC_TASKS = 3
ROUND_SECONDS = 1 / 2
SQL_ENQUEUE = "SELECT rota.enqueue('work', %s, queue => 'threads', keep_done => '1 day')"


class Producers:
    """Threads that enqueue at the same instants, asyncio tasks that share commits, and an SQL client."""

    def __init__(self, enqueues: list[Enqueue], seed: int, sql_url: str | None) -> None:
        self.release = 0
        """The version of the application that the producers run."""
        self._newer_app = rota.App(app.store)  # It has no tasks, so it does not check arguments.
        self._enqueues = enqueues
        self._numbers = itertools.count()
        self._turns = itertools.count()
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(random.Random(f"{seed}-{number}"),)) for number in range(THREADS)
        ]
        self._threads.append(threading.Thread(target=asyncio.run, args=(self._run_tasks(),)))
        if sql_url is not None:
            self._threads.append(threading.Thread(target=self._run_sql, args=(sql_url,)))
        for thread in self._threads:
            thread.start()

    def enqueue(
        self, queue: str, task: Any, *, group: str | None = None, parameter: str = "key", **arguments: Any
    ) -> Enqueue:
        """Enqueue one job, without retrying."""
        key, started_at = f"job-{next(self._numbers)}", time.time()
        try:
            result = task.using(queue=queue, group=group).enqueue(**{parameter: key}, **arguments)
        except rota.RotaError as error:
            result = error
        return self._record(key, started_at, queue, result)

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _run(self, rng: random.Random) -> None:
        while not self._stopping.wait(ROUND_SECONDS - time.time() % ROUND_SECONDS):
            choices = self._choices(rng)
            choices[next(self._turns) % len(choices)]()

    def _run_sql(self, url: str) -> None:
        while not self._stopping.wait(ROUND_SECONDS):
            with suppress(psycopg.Error), psycopg.connect(url, autocommit=True) as connection:
                while not self._stopping.wait(ROUND_SECONDS):
                    self._enqueue_in_sql(connection)

    def _enqueue_in_sql(self, connection: psycopg.Connection[Any]) -> None:
        call = Enqueue(f"job-{next(self._numbers)}", time.time(), 0, "threads", "unknown", None)
        try:
            ((job_id,),) = connection.execute(SQL_ENQUEUE, [Jsonb({"key": call.key})])
            call = call._replace(outcome="stored", id=job_id)
        finally:
            self._enqueues.append(call._replace(until=time.time()))

    async def _run_tasks(self) -> None:
        async def enqueue() -> None:
            key, started_at = f"job-{next(self._numbers)}", time.time()
            try:
                result: Any = await workload.work.using(queue="threads").aenqueue(key=key)
            except rota.RotaError as error:
                result = error
            self._record(key, started_at, "threads", result)

        while not self._stopping.wait(ROUND_SECONDS - time.time() % ROUND_SECONDS):
            await asyncio.gather(*(enqueue() for _ in range(ASYNC_TASKS)))

    def _record(self, key: str, started_at: float, queue: str, result: Any) -> Enqueue:
        call = Enqueue(key, started_at, time.time(), queue, "refused", None)
        if isinstance(result, rota.OutcomeUnknown):
            call = call._replace(outcome="unknown")
        elif not isinstance(result, rota.RotaError):
            call = call._replace(outcome="stored", id=result.id)
        self._enqueues.append(call)
        return call

    def _choices(self, rng: random.Random) -> list[Callable[[], object]]:
        enqueue, work, short = self.enqueue, workload.work, rng.uniform(0, 0.1)
        # A few jobs need heartbeats to survive, a few fail once, and a few always fail.
        seconds = rng.choices([0, short, 1.5 * LEASE], [10, 9, 1])[0]
        failures = rng.choices([0, 1, 3], [16, 3, 1])[0]
        group = rng.choice("abc")
        new_task = self._newer_app.by_name(f"new-in-{self.release}", keep_done=KEEP)
        new_argument = self._newer_app.by_name("new_argument", keep_done=KEEP)
        return [
            lambda: enqueue("threads", work, seconds=seconds, failures=failures),
            lambda: enqueue("async", workload.work_async, seconds=seconds),
            lambda: enqueue("processes", workload.work_in_process, seconds=short),
            lambda: enqueue("follow-ups", workload.chain),
            lambda: (
                enqueue("ordered", workload.work_without_result, group=group, seconds=short / 4)
                and enqueue("ordered", work, group=group, seconds=short, failures=failures)
            ),
            lambda: enqueue("concurrency-limit", work, seconds=3 * short),
            lambda: enqueue("rate-limit", work),
            lambda: enqueue("transactions", workload.book),
            lambda: enqueue("workflows", workload.flow) and enqueue("workflows", workload.saga),
            lambda: enqueue("releases", new_task) and enqueue("releases", new_argument, release=self.release),
            lambda: enqueue("micro-batches", workload.work_in_batch, parameter="item"),
            lambda: enqueue("streams", workload.answer),
            lambda: [enqueue("partitioned", work, seconds=duration) for duration in (seconds, short, 0)],
        ]

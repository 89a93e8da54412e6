"""A project whose tasks commit many transactions. Its own process imports it, with the settings in `settings.json`."""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import OperationalError, connection, transaction

import rota
from rota.client.running_job import running_job
from rota.testing import ManualClock

settings.configure(INSTALLED_APPS=["rota.contrib.django"], **json.loads(Path("settings.json").read_text()))
django.setup()

from rota.contrib.django import app  # noqa: E402


@contextmanager
def manual_pauses(on_pause: Callable[[], object]) -> Iterator[ManualClock]:
    """Return a clock that schedules the pauses. Each pause advances the clock and calls `on_pause`."""
    clock = ManualClock(0)

    def sleep(seconds: float) -> None:
        clock.advance(seconds)
        on_pause()

    with patch.multiple("rota.contrib.django.write_lock", monotonic=clock.now, time=SimpleNamespace(sleep=sleep)):
        yield clock


def run(task: Any, *args: Any) -> Any:
    """Run a task in a worker, and return its result."""
    result = task.enqueue(*args)
    app.run(burst=True)
    return result.get(0)


@app.task
def trace(actions: list[str]) -> list[str]:
    """Perform the actions, and return the pauses and the statements that the application's own wrapper sees."""
    seen = []

    def record(execute: Callable[..., Any], sql: str, *args: Any) -> Any:
        seen.append(sql.split()[0])
        return execute(sql, *args)

    # A job's connection opens inside this block, so Rota adds its wrapper while the application's is installed.
    with manual_pauses(lambda: seen.append("pause")) as clock, connection.execute_wrapper(record):
        for action in actions:
            match action:
                case "wait":
                    clock.advance(0.4)
                case "reconnect":
                    connection.close()
                case "query":
                    connection.cursor().execute("SELECT 1")
                case "transaction":
                    with transaction.atomic(), transaction.atomic():
                        pass
    assert record not in connection.execute_wrappers
    assert len(connection.execute_wrappers) <= 1
    return seen


@app.task
async def trace_async(actions: list[str]) -> list[str]:
    return await sync_to_async(trace)(actions)


@app.task(processes=True)
def trace_in_process(actions: list[str]) -> list[str]:
    return trace(actions)


@app.task
def trace_in_step(actions: list[str]) -> list[str]:
    return rota.current_job().step("import", lambda: trace(actions))


@app.task
def trace_in_parallel_step(actions: list[str]) -> list[str]:
    return rota.current_job().parallel({"import": lambda: trace(actions)})[0]


@app.task
def lose_the_lock(case: str) -> tuple[str, int]:
    """Write while another import has the lock. Return the outcome, and how often the database was locked."""
    failures = 0

    def run_other_import(execute: Callable[..., Any], *args: Any) -> Any:
        nonlocal failures
        try:
            return execute(*args)
        except OperationalError:
            failures += 1
            if case == "job is lost" and failures == 3:
                running_job.get().lost.set()
            is_stuck = case == "holder is stuck" or (case == "holder gets stuck later" and failures >= 3)
            if not is_stuck or failures == 5:
                other.commit()
            if failures < 5:
                other.execute("INSERT INTO products VALUES ('coffee')")
            raise

    with closing(sqlite3.connect("site.db")) as other, manual_pauses(lambda: None) as clock:
        with transaction.atomic():
            connection.cursor().execute("CREATE TABLE IF NOT EXISTS products (name)")
        clock.advance(0 if case == "no pause" else 2)
        other.execute("INSERT INTO products VALUES ('coffee')")
        try:
            with connection.execute_wrapper(run_other_import), transaction.atomic():
                if case == "executemany":
                    connection.cursor().executemany("INSERT INTO products VALUES (%s)", iter([["tea"]]))
                else:
                    connection.cursor().execute("INSERT INTO products VALUES ('tea')")
        except OperationalError as error:
            return str(error), failures
        return "committed", failures


@app.task
def write_bad_json(starts_locked: bool) -> list[str]:
    """Run a write that cannot succeed, while another connection commits. Return the error of each try."""
    errors = []

    def run_other_import(execute: Callable[..., Any], *args: Any) -> Any:
        try:
            return execute(*args)
        except OperationalError as error:
            errors.append(str(error))
            if len(errors) < 5:
                other.execute("INSERT INTO products VALUES ('coffee')")
                other.commit()
            raise

    with closing(sqlite3.connect("site.db")) as other:
        other.execute("CREATE TABLE IF NOT EXISTS products (name)")
        if starts_locked:
            other.execute("BEGIN IMMEDIATE")
        with connection.execute_wrapper(run_other_import), suppress(OperationalError):
            connection.cursor().execute("INSERT INTO products VALUES (json('tea'))")
    return errors


@app.task
def import_rows(wanted: int) -> int:
    """Commit up to 20 transactions back to back, until `wanted` heartbeats got in between. Return how many did."""
    job, stored = rota.current_job(), set()
    connection.cursor().execute("CREATE TABLE products (name)")
    for chunk in range(20):
        with transaction.atomic():
            connection.cursor().execute("INSERT INTO products VALUES ('tea')")
            job.progress(chunk / 20)  # This makes a heartbeat due every second.
            if progress := app.store.queue().get_job(job.id).progress:
                stored.add(repr(progress))
            if len(stored) == wanted:
                break
            time.sleep(1.1)
    return len(stored)

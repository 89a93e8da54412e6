"""Runs the programs in `scenario.json` as tasks, and notes what they and their observers see in `notes.jsonl`.

A job's only argument is its key, `"NUMBER/WAY"`. Child processes import this module.
"""

from __future__ import annotations

import asyncio
import decimal
import functools
import json
import logging
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import rota
from rota.engines.sqlite.queue import SqliteQueue
from rota.utils.event_loops import is_on_event_loop
from worker.differential import factors, faults

SCENARIO = json.loads(Path("scenario.json").read_text())
SETUP, TIMEOUT = SCENARIO["setup"], SCENARIO["timeout"]
NEIGHBOUR = "neighbour"
SLOW_LIMIT = "milliseconds"
logger = logging.getLogger("program")
running: set[str] = set()
decimal.getcontext().prec = factors.PRECISION_AT_IMPORT


def current_key() -> str:
    payload = rota.current_job().payload
    return payload.get("key") or payload.get("item") or payload["args"][0]


def note(kind: str, value: Any, key: str | None = None) -> None:
    with open("notes.jsonl", "a") as file:
        file.write(json.dumps([key or current_key(), kind, value]) + "\n")


def is_first_time(key: str) -> bool:
    with suppress(FileExistsError):
        os.mkdir(key.replace("/", " "))
        return True
    return False


def end(ending: str, is_first_run: bool) -> Any:
    """End a program in any way but a timeout."""
    errors = {
        "raise": KeyError("missing"),
        "raise unpicklable": ValueError("locked"),
        "raise group": ExceptionGroup("several", [PermissionError("denied")]),
        "raise store error": rota.EngineFull("full"),
        "exit": SystemExit("bye"),
        "fail_on": PermissionError("denied"),
        "not in retry_on": ZeroDivisionError("empty"),
        "Fail": rota.Fail("never"),
    }
    vars(errors["raise unpicklable"])["lock"] = threading.Lock()
    if ending.endswith("once") and is_first_run:
        raise rota.Snooze(0) if ending == "Snooze once" else errors["raise"]
    if ending == "Retry":  # Merely creating one would get the other endings a warning.
        raise rota.Retry(delay=0, reason="later")
    if ending.endswith("in except"):
        try:
            raise ConnectionError("refused")
        except ConnectionError:
            raise rota.Retry() if ending.startswith("Retry") else rota.Fail()  # noqa: B904
    if ending == "return in a transaction":
        rota.open("memory://").transaction().__enter__()
    if ending in errors:
        raise errors[ending]
    return {"return None": None, "return unstorable": "x" * 2_000_000}.get(ending, {"answer": 42})


def end_with_several_errors(ending: str, is_first_run: bool) -> Any:
    errors = []
    for _ in range(3):
        try:
            return end(ending, is_first_run)
        except Exception as error:
            errors.append(error)
    raise ExceptionGroup("together", errors)


class Program:
    """One run of a program. Without `is_async` it never suspends, so sync code can drive it."""

    def __init__(self, key: str, *, is_async: bool) -> None:
        self.key, self.is_async, self.job = key, is_async, rota.current_job()
        self.does = SCENARIO["programs"][int(key.partition("/")[0])]

    async def run(self) -> Any:
        does = self.does
        note("overlaps", self.key in running, self.key)
        note("precision", decimal.getcontext().prec, self.key)
        decimal.getcontext().prec = 4  # No other run may start with this.
        if does["step"] == "first":
            await self.step("first", self.prepare)
        else:
            await self.prepare()
        if does["ack"] == "first":
            note("ack", await self.call("ack"))
        try:
            return await (self.step("ending", self.end) if does["step"] == "around the ending" else self.end())
        finally:
            if does["ack"] == "finally":
                note("ack", await self.call("ack"))

    async def prepare(self) -> None:
        does = self.does
        if does["progress"]:
            self.job.progress(0.5, "half")
        if does["emit"]:
            self.job.emit({"attempt": self.job.attempts})
        if does["log"]:
            logger.warning("working")
        if does["spend"]:
            await self.call("spend", "tokens", 1)
        if does["spend"] == "with a wait":
            uses_up_timeout = does["ending"] == "time out" and self.job.attempts == 1
            await self.call("spend", SLOW_LIMIT, round(1000 * TIMEOUT) if uses_up_timeout else 1)
        if does["catches_retry"]:
            with suppress(rota.Retry):
                raise rota.Retry
        if does["follow_up"]:
            follow_up = app.by_name("follow_up", queue="follow_ups")
            await follow_up.aenqueue(key=self.key) if self.is_async else follow_up.enqueue(key=self.key)
        if does["own_thread"]:
            # Rota warns once per call site, so each job gets its own, in a file that is named after its key.
            with ThreadPoolExecutor(1) as pool:
                pool.submit(exec, compile("rota.current_job().emit(1)", self.key, "exec"), {"rota": rota}).result()

    async def end(self) -> Any:
        if self.does["ending"] != "time out":
            has_several = factors.raises_several(self.does) and factors.ONE_ERROR not in self.key
            return (end_with_several_errors if has_several else end)(self.does["ending"], is_first_time(self.key))
        note("hangs", not self.job.is_lost, self.key)  # A slow thread gets here after its timeout.
        if self.is_async:
            await asyncio.Event().wait()
        if "batch" in self.key:
            threading.Event().wait()
        running.add(self.key)
        while not self.job.is_lost:
            time.sleep(0.01)  # noqa: ASYNC251
        threading.Event().wait(faults.overrun)
        running.discard(self.key)
        return "too late"

    async def call(self, method: str, *args: Any) -> Any:
        return await getattr(self.job, "a" + method)(*args) if self.is_async else getattr(self.job, method)(*args)

    async def step(self, name: str, function: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        return await self.call("step", name, function if self.is_async else lambda: drive(function()))


def drive(coroutine: Coroutine[Any, Any, Any]) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result = stop.value
    return result


def run(key: str) -> Any:
    return drive(Program(key, is_async=False).run())


async def arun(key: str) -> Any:
    return await Program(key, is_async=True).run()


def run_batch(keys: list[str]) -> list[Any]:
    return [None if key == NEIGHBOUR else run(key) for key in keys]


async def arun_batch(keys: list[str]) -> list[Any]:
    return [None if key == NEIGHBOUR else await arun(key) for key in keys]


def decorated(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def retry_function(attempt: int, error: BaseException) -> float:
    note("retry function", [attempt, type(error).__name__])
    return 0


@contextmanager
def watch() -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        note("middleware", type(error).__name__)
        raise
    note("middleware", None)


def sync_middleware() -> Iterator[None]:
    note("blocks the loop", is_on_event_loop() and "batch" in current_key())
    with watch():
        yield


async def async_middleware() -> AsyncIterator[None]:
    with watch():
        yield


def note_hook(name: str, job: rota.CurrentJob, outcome: Any) -> None:
    note("hooks", [name, job.attempts, outcome if name == "on_success" else type(outcome).__name__])
    if frames := getattr(outcome, "__traceback__", None):
        note("traceback starts in", frames.tb_frame.f_globals["__name__"])


def note_event(event: Any, hint: Any) -> None:
    note("sentry", event["exception"]["values"][-1]["type"])


class WorkerLog(logging.Handler):
    def emit(self, record: Any) -> None:
        if record.event in ("job_failed", "job_dead", "lease_lost", "error_after_settlement"):
            note("worker log", [record.event, (record.error or "").partition(":")[0]])
        elif record.event == "step_outlived_job":
            note("outlived steps", record.step)


class ThreadWarnings(logging.Handler):
    def emit(self, record: Any) -> None:
        if "returned a placeholder" in record.msg:
            note("warned", True, record.args[0].partition(":")[0])


def spend(queue: SqliteQueue, limit: str, amount: int, *args: Any, original: Any = SqliteQueue.spend) -> Any:
    """Make a call on `SLOW_LIMIT` wait for its amount. A real debt would hold up all the other programs too."""
    return amount * 1000 if limit == SLOW_LIMIT else original(queue, limit, amount, *args)


def instrument(app: rota.App, *queues: str) -> None:
    app.store.set_limit("tokens", rate="1000000/s")
    for queue in queues:
        app.queue(queue, limits=["tokens"])
    if SETUP["middleware"]:
        app.around(sync_middleware if SETUP["middleware"] == "sync" else async_middleware)
    if SETUP["hooks"]:
        for name in ("on_success", "on_retry", "on_dead"):
            getattr(app, name)(functools.partial(note_hook, name))
    if SETUP["sentry"]:
        from rota.contrib import sentry

        sentry.install(app)


if SETUP["sentry"]:
    import sentry_sdk

    sentry_sdk.init("http://key@127.0.0.1/1", before_send=note_event, default_integrations=False)
logger.propagate = False
logger.addHandler(rota.JobLogHandler() if SETUP["job_log"] else logging.NullHandler())
logging.getLogger("rota.tasks").addHandler(ThreadWarnings())
patch.object(SqliteQueue, "spend", spend).start()
faults.FAULTS.get(SCENARIO["fault"], lambda: None)()

OPTIONS = {
    "max_attempts": 2,
    "backoff": retry_function if SETUP["retry_function"] else 0,
    "retry_on": (KeyError, ValueError, OSError, rota.RotaError),
    "fail_on": PermissionError,
    "keep_done": 3600,
}
app = rota.App("sqlite:///tasks.db?durability=normal", task_defaults=OPTIONS)
instrument(app, "default")
app.queue("ordered", ordered=True)


@app.task(processes=True)
def in_process(key: str) -> Any:
    return run(key)


@app.task(processes=True, timeout=TIMEOUT)
def in_process_with_timeout(key: str) -> Any:
    return run(key)

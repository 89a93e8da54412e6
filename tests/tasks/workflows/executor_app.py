"""Workflows for each executor. Child processes import this module."""

import asyncio
import time

import rota

app = rota.App("memory://")
go = rota.Signal("go", int)


def tick(cursor: int) -> int:
    time.sleep(0.02)
    return cursor + 1


async def atick(cursor: int) -> int:
    await asyncio.sleep(0.02)
    return cursor + 1


@app.task(timeout=3)
def endless_thread() -> None:
    rota.current_job().loop("ticks", tick, 0)


@app.task(timeout=3)
async def endless_asyncio() -> None:
    await rota.current_job().aloop("ticks", atick, 0)


@app.task(processes=True)
def endless_process() -> None:
    endless_thread()


@app.task(processes=True, timeout=6)
def endless_process_with_timeout() -> None:
    endless_thread()


@app.task
def endless_without_timeout() -> None:
    endless_thread()


@app.task
def square(number: int) -> int:
    return number * number


def fail_once() -> None:
    if rota.current_job().attempts == 1:
        raise rota.Retry(delay=0)


@app.task(processes=True, max_attempts=2)
def total() -> int:
    job = rota.current_job()
    job.step("first", fail_once)
    job.step("second", fail_once)
    count = job.receive(go, timeout=600)
    return sum(job.gather("squares", [square.item(number) for number in range(count)]))


chat = rota.Inbox("chat", str)
hook_versions: list[int] = []


@app.task(processes=True, version=2, inbox=chat)
def listen() -> str | None:
    return rota.current_job().receive(chat, timeout=600)


@listen.on_success
def record_version(job: rota.CurrentJob, result: object) -> None:
    hook_versions.append(job.version)

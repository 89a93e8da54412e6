"""Tasks that get stuck in a function named after them, with a secret among their variables."""

import asyncio
import threading
from functools import partial

import rota

app = rota.App("memory://", task_defaults={"max_attempts": 1})
limited = rota.App(task_defaults={"max_attempts": 1, "timeout": 0.3})
app.include(limited)
proceed = threading.Event()


def stuck_in_thread(secret):
    proceed.wait(60)


async def stuck_on_loop(secret):
    await asyncio.sleep(60)


def stuck_blocking_loop(secret):
    proceed.wait(60)


def stuck_in_process(secret):
    proceed.wait(60)


def stuck_with_gil(secret):
    sum(range(10**12))


def stuck_batch_in_thread(secret):
    proceed.wait(60)


async def stuck_batch_on_loop(secret):
    await asyncio.sleep(60)


@limited.task
def in_thread(secret):
    stuck_in_thread(secret)


@limited.task
async def on_loop(secret):
    await stuck_on_loop(secret)


@limited.task
async def blocking_loop(secret):
    stuck_blocking_loop(secret)


@limited.task(processes=True)
def in_process(secret):
    stuck_in_process(secret)


@limited.task(processes=True)
def with_gil(secret):
    stuck_with_gil(secret)


@limited.microbatch(size=1, max_attempts=2, backoff=0)
def batch_in_thread(secrets: list[str]) -> None:
    stuck_batch_in_thread(secrets)


@limited.microbatch(size=1, max_attempts=2, backoff=0)
async def batch_on_loop(secrets: list[str]) -> None:
    await stuck_batch_on_loop(secrets)


@app.task
def endless_in_thread(secret):
    stuck_in_thread(secret)


@app.task
async def endless_on_loop(secret):
    await stuck_on_loop(secret)


@app.task(processes=True)
def endless_in_process(secret):
    stuck_in_process(secret)


def stuck_in_step(secret):
    proceed.wait(60)


def stuck_in_sibling(secret):
    proceed.wait(60)


async def stuck_in_async_step(secret):
    await asyncio.sleep(60)


def in_parallel(secret):
    steps = {"a": stuck_in_step, "b": stuck_in_step, "c": stuck_in_sibling, "done": len}
    rota.current_job().parallel({name: partial(step, secret) for name, step in steps.items()})


@app.task
def parallel_in_thread(secret):
    in_parallel(secret)


@app.task(processes=True)
def parallel_in_process(secret):
    in_parallel(secret)


@app.task
def parallel_in_builtin(secret):
    rota.current_job().parallel({"lock": partial(proceed.wait, 60)})


@app.task
async def parallel_on_loop(secret):
    await rota.current_job().aparallel({"a": partial(stuck_in_async_step, secret)})

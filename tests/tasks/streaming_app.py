"""Tasks that stream in each executor. Child processes need them at the top level of a module."""

from __future__ import annotations

import asyncio
import logging
import time

import rota

app = rota.App(task_defaults={"keep_done": 600})
logger = logging.getLogger(__name__)
logger.setLevel(logging.INFO)
logger.addHandler(rota.JobLogHandler())


def count(total: int) -> None:
    logger.info("counting to %d", total)
    for number in range(total):
        rota.current_job().emit(number)
        if number % 1_000 == 0:
            time.sleep(0.05)


app.task(name="thread")(count)
app.task(name="process", processes=True)(count)


@app.task(name="asyncio")
async def count_async(total: int) -> None:
    await asyncio.to_thread(count, total)

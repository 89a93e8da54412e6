"""Tasks that leave their steps to a thread or an asyncio task. Child processes import this module.

The steps start once the file `go` exists in `folder`, and the file `ended` appears after them.
"""

import asyncio
import threading
from contextlib import suppress
from pathlib import Path

import rota
from support.wait import until

app = rota.App("memory://", task_defaults={"keep_done": 600})
background: set[asyncio.Task[None]] = set()


def mail(folder: str, call: str) -> None:
    Path(folder, "ran").touch()
    if call == "failing step":
        raise ConnectionError("refused")


async def amail(folder: str, call: str) -> None:
    mail(folder, call)


@app.task
def leave_thread(folder: str, call: str, earlier_step: bool) -> None:
    job = rota.current_job()

    def stray() -> None:
        until(Path(folder, "go").exists)
        for name in ("first", "second"):
            with suppress(BaseException):
                job.sleep(name, 60) if call == "sleep" else job.step(name, mail, folder, call)
        Path(folder, "ended").touch()

    if earlier_step:
        job.step("earlier", int)
    threading.Thread(target=stray).start()


@app.task(processes=True)
def leave_thread_in_process(folder: str, call: str, earlier_step: bool) -> None:
    leave_thread(folder, call, earlier_step)


@app.task
async def leave_asyncio_task(folder: str, call: str, earlier_step: bool) -> None:
    job = rota.current_job()

    async def stray() -> None:
        await asyncio.to_thread(until, Path(folder, "go").exists)
        for name in ("first", "second"):
            with suppress(BaseException):
                await (job.asleep(name, 60) if call == "sleep" else job.astep(name, amail, folder, call))
        await asyncio.to_thread(Path(folder, "ended").touch)

    if earlier_step:
        await job.astep("earlier", asyncio.sleep, 0)
    background.add(task := asyncio.create_task(stray()))
    task.add_done_callback(background.discard)


@app.task
async def run_event_loop(folder: str) -> None:
    """A drain's event loop runs only during async jobs."""
    await asyncio.to_thread(until, Path(folder, "ended").exists)

"""The producer process: `python -m bench.producer MODULE`.

Each line of its input is a JSON array with the name and arguments of a `Producer` method. It prints the result.
"""

import asyncio
import base64
import inspect
import json
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from importlib import import_module
from types import ModuleType

import uvloop

BULK_SIZE = 250
SMALL_BYTES = 100


def random_text(size: int) -> str:
    # PostgreSQL would compress a repeated character to almost nothing.
    return base64.b64encode(random.randbytes(size)).decode()[:size]


async def resolve(result: object) -> None:
    if inspect.iscoroutine(result):
        await result


class Producer:
    """The ways to enqueue with one library."""

    def __init__(self, app: ModuleType) -> None:
        self._app = app
        self._enqueue = getattr(app, "enqueue", None) or app.aenqueue
        self._aenqueue = getattr(app, "aenqueue", None) or partial(asyncio.to_thread, app.enqueue)
        self._text = random_text(SMALL_BYTES)
        self._threads = ThreadPoolExecutor(8)

    async def bulk(self, start: int, stop: int, payload_bytes: int = SMALL_BYTES) -> None:
        """Enqueue a range of jobs as fast as possible."""
        text = random_text(payload_bytes)
        calls = [(index, text) for index in range(start, stop)]
        if hasattr(self._app, "enqueue_many"):
            for first in range(0, len(calls), BULK_SIZE):
                await resolve(self._app.enqueue_many(calls[first : first + BULK_SIZE]))
        else:
            for call in calls:
                await resolve(self._enqueue(*call))

    async def trickle(self, start: int, stop: int) -> list[float]:
        """Enqueue a range of jobs at random intervals, and return the time at which each call started."""
        sent_at = []
        for index in range(start, stop):
            await asyncio.sleep(random.uniform(0.005, 0.025))
            sent_at.append(time.monotonic())
            await resolve(self._enqueue(index, self._text))
        return sent_at

    async def poisson(self, start: int, stop: int, rate: float) -> list[float]:
        """Like `trickle`, with the same Poisson arrivals for every library."""
        rng, due_at, sent_at = random.Random(1), time.monotonic(), []
        for index in range(start, stop):
            due_at += rng.expovariate(rate)
            await asyncio.sleep(due_at - time.monotonic())
            sent_at.append(time.monotonic())
            await resolve(self._enqueue(index, self._text))
        return sent_at

    async def tasks(self, count: int, seconds: float) -> float:
        """Enqueue from several asyncio tasks, and return the jobs per second."""
        started = time.monotonic()

        async def produce() -> int:
            jobs = 0
            while time.monotonic() - started < seconds:
                await self._aenqueue(0, self._text)
                jobs += 1
            return jobs

        return sum(await asyncio.gather(*(produce() for _ in range(count)))) / (time.monotonic() - started)

    async def threads(self, count: int, seconds: float) -> float | None:
        """Enqueue from several threads, and return the jobs per second, or `None` without a sync API."""
        if not hasattr(self._app, "enqueue"):
            return None
        started = time.monotonic()

        def produce(_: int) -> int:
            jobs = 0
            while time.monotonic() - started < seconds:
                self._enqueue(0, self._text)
                jobs += 1
            return jobs

        return sum(self._threads.map(produce, range(count))) / (time.monotonic() - started)

    async def stream(self, count: int) -> list[float]:
        """Read a job's stream, and return the seconds that each entry took to arrive."""
        return [time.monotonic() - entry.value for entry in self._app.emit_times.enqueue(count).stream()]


async def serve(app: ModuleType) -> None:
    async with getattr(app, "connect", nullcontext)():
        producer = Producer(app)
        for line in sys.stdin:
            method, *arguments = json.loads(line)
            print(json.dumps(await getattr(producer, method)(*arguments)), flush=True)


if __name__ == "__main__":
    uvloop.run(serve(import_module(sys.argv[1])))

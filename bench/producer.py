"""The producer process: `python -m bench.producer MODULE PAYLOAD_BYTES`.

It reads commands such as `single 0 500` from standard input, and answers each with the times its calls started.
"""

import asyncio
import base64
import inspect
import json
import random
import sys
import time
from contextlib import nullcontext
from importlib import import_module
from types import ModuleType

import uvloop

BULK_SIZE = 250


async def resolve(result: object) -> None:
    if inspect.isawaitable(result):
        await result


async def enqueue(app: ModuleType, mode: str, calls: list[tuple[int, str]]) -> list[float]:
    if mode == "bulk" and hasattr(app, "enqueue_many"):
        for start in range(0, len(calls), BULK_SIZE):
            await resolve(app.enqueue_many(calls[start : start + BULK_SIZE]))
        return []
    sent_at = []
    for call in calls:
        if mode == "trickle":
            await asyncio.sleep(random.uniform(0.005, 0.025))
        sent_at.append(time.monotonic())
        await resolve(app.enqueue(*call))
    return sent_at


async def serve(app: ModuleType, payload_bytes: int) -> None:
    # Random text, because PostgreSQL would compress a repeated character to almost nothing.
    text = base64.b64encode(random.randbytes(payload_bytes)).decode()[:payload_bytes]
    async with getattr(app, "connect", nullcontext)():
        for command in sys.stdin:
            mode, start, stop = command.split()
            sent_at = await enqueue(app, mode, [(index, text) for index in range(int(start), int(stop))])
            print(json.dumps(sent_at), flush=True)


if __name__ == "__main__":
    uvloop.run(serve(import_module(sys.argv[1]), int(sys.argv[2])))

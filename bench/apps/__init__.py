"""The same task, written once for each library.

Each module provides `enqueue(index, text)`, its async counterpart `aenqueue`, or both. It may also provide
`enqueue_many(calls)`, and an async context manager `connect()` for the producer. The harness passes its settings
through the environment.
"""

import asyncio
import os
import time

from bench.timestamps import open_timestamps

URL = os.environ["BENCH_URL"]
CONCURRENCY = int(os.environ["BENCH_CONCURRENCY"])
PREFETCH = "BENCH_NO_PREFETCH" not in os.environ
BATCH_SIZE = int(os.environ.get("BENCH_BATCH_SIZE", 0))
JOB_SECONDS = float(os.environ["BENCH_JOB_SECONDS"])

_started_at = open_timestamps(os.environ["BENCH_TIMESTAMPS"])


def work(index: int, text: str) -> None:
    _started_at[index] = time.monotonic()
    if JOB_SECONDS:
        time.sleep(JOB_SECONDS)


async def async_work(index: int, text: str) -> None:
    _started_at[index] = time.monotonic()
    if JOB_SECONDS:
        await asyncio.sleep(JOB_SECONDS)

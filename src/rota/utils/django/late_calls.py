"""Runs the `sync_to_async` calls of asyncio tasks that outlive the job that started them.

asgiref would start another thread for the job, and nothing would close that thread's connections. With a pool, each
such job would keep one forever.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any


class LateExecutor(Executor):
    """Has a thread for as long as an asyncio task that has used it is running.

    Args:
        clean_up: The thread's last call. It must not come sooner, because a task's calls may share a cursor or a block.
    """

    _thread: ThreadPoolExecutor

    def __init__(self, clean_up: Callable[[], object]) -> None:
        self._clean_up = clean_up
        self._tasks: set[asyncio.Task[Any]] = set()

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        task: Any = asyncio.current_task()
        if not self._tasks:
            self._thread = ThreadPoolExecutor(1)
        if task not in self._tasks:
            self._tasks.add(task)
            task.add_done_callback(self._on_done)
        return self._thread.submit(function, *args, **kwargs)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.remove(task)
        if not self._tasks:
            with suppress(RuntimeError):  # Python is exiting.
                self._thread.submit(self._clean_up)
            self._thread.shutdown(wait=False)

"""Where a running handler is, as the frames of a traceback. A stack has lines of source code, but never a value."""

from __future__ import annotations

import asyncio
import os
import re
import sys
import traceback
from collections.abc import Iterable, Iterator
from itertools import dropwhile
from traceback import FrameSummary
from types import FrameType
from typing import Any

from rota.worker.errors import CALLER_PATHS

MAX_FRAMES = 40
# The functions that start the application's code. Their callers are the same for every job.
_ENTRY_POINTS = {
    (os.path.join(os.path.dirname(__file__), file), function)
    for file, functions in {"handlers.py": ("run", "arun"), "microbatch.py": ("_run", "_run_async")}.items()
    for function in functions
}
_FAULTHANDLER_FRAME = re.compile(r'^  File "(.+)", line (\d+) in (.+)$', re.MULTILINE)


def of_thread(thread_id: int | None) -> str | None:
    """Return the stack of the handler that a thread runs."""
    frame = _current_frames().get(thread_id or 0)
    return None if frame is None else _format(map(_summarize, _callers(frame)))


def of_task(task: asyncio.Task[Any]) -> str | None:
    """Return the stack of the handler that an asyncio task runs. Any thread may call this."""
    coroutine: Any = task.get_coro()
    if coroutine.cr_running:  # It may be blocking the event loop in a plain function, which only its thread shows.
        for frame in _current_frames().values():
            if coroutine.cr_frame in (frames := _callers(frame)):
                return _format(map(_summarize, frames))
    return _format(map(_summarize, _awaited(coroutine)))


def from_faulthandler(dump: str) -> str | None:
    """Convert what `faulthandler` has written about one thread."""
    frames = [FrameSummary(file, int(line), name) for file, line, name in _FAULTHANDLER_FRAME.findall(dump)]
    return _format(reversed(frames))


def _current_frames() -> dict[int, FrameType]:
    return sys._current_frames()  # noqa: SLF001  Documented, despite its name.


def _callers(frame: FrameType) -> list[FrameType]:
    """Return a frame and its callers, outermost first."""
    return [each for each, _ in traceback.walk_stack(frame)][::-1]


def _awaited(awaitable: Any) -> Iterator[FrameType]:
    """Follow a suspended coroutine to the innermost one that it awaits. `Task.get_stack` has only the first."""
    while frame := getattr(awaitable, "cr_frame", None) or getattr(awaitable, "gi_frame", None):
        yield frame
        awaitable = getattr(awaitable, "cr_await", None) or getattr(awaitable, "gi_yieldfrom", None)


def _summarize(frame: FrameType) -> FrameSummary:
    return FrameSummary(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name, lookup_line=False)


def _format(summaries: Iterable[FrameSummary]) -> str | None:
    """Format the frames from the application's first one on, without the middle of a deep stack."""
    frames = list(summaries)
    start = max((index for index, each in enumerate(frames) if (each.filename, each.name) in _ENTRY_POINTS), default=0)
    frames = list(dropwhile(lambda each: each.filename.startswith(CALLER_PATHS), frames[start:]))
    del frames[MAX_FRAMES // 2 : -MAX_FRAMES // 2]
    return "".join(traceback.format_list(frames)) or None

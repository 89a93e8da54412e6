"""Where a running handler is, as the frames of a traceback. A stack has lines of source code, but never a value."""

from __future__ import annotations

import asyncio
import functools
import os
import re
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from itertools import dropwhile
from types import FrameType
from typing import TYPE_CHECKING, Any, NamedTuple

from rota.model.checkpoints import label
from rota.worker.errors import CALLER_PATHS

if TYPE_CHECKING:
    from rota.tasks.workflows.run import Run

MAX_FRAMES = 40
# The functions that start the application's code. Their callers are the same for every job.
_ENTRY_POINTS = {
    (os.path.join(os.path.dirname(__file__), file), function)
    for file, functions in {"handlers.py": ("run", "arun"), "microbatch.py": ("_run", "_run_async")}.items()
    for function in functions
}
# The code between a workflow's call of `parallel` and the function of one of its steps.
_PLUMBING = (*CALLER_PATHS, os.path.dirname(os.path.dirname(__file__)) + os.sep, threading.__file__)
_NEXT_STEP = "  [At the same time, another step was here:]\n"
_NO_FRAME = "  [The {} was in a built-in function, or in Rota itself.]\n"
_FAULTHANDLER_FRAME = re.compile(r'^  File "(.+)", line (\d+) in (.+)$', re.MULTILINE)


class _Frame(NamedTuple):
    file: str
    line: int
    function: str


def of(owner: int | asyncio.Task[Any] | None, workflow: Run | None = None) -> str | None:
    """Return the stack of the handler that a thread ID or an asyncio task runs. Any thread may call this.

    A workflow that waits in `parallel` is followed into each place where one of those steps is.
    """
    frames = _from_handler(_frames_of(owner))
    owners = workflow.calls.parallel.copy() if workflow else {}
    if not owners:
        return _format(frames) or None
    steps = {key: tuple(dropwhile(_is_plumbing, _frames_of(each))) for key, each in owners.items()}
    callers = tuple(dropwhile(_is_plumbing, reversed(frames)))[::-1]
    stack = _format(callers) + _NEXT_STEP.join(map(_format, sorted(set(steps.values()) - {()})))
    # A step such as `partial(time.sleep, 60)` has no frame in the application's code.
    return stack + "".join(_NO_FRAME.format(label(key)) for key in sorted(steps) if not steps[key])


def from_faulthandler(dump: str) -> str | None:
    """Convert what `faulthandler` has written about one thread."""
    frames = [_Frame(file, int(line), name) for file, line, name in _FAULTHANDLER_FRAME.findall(dump)]
    return _format(_from_handler(frames[::-1])) or None


def _frames_of(owner: int | asyncio.Task[Any] | None) -> list[_Frame]:
    if owner is None or isinstance(owner, int):
        frame = _current_frames().get(owner or 0)
        return [] if frame is None else _summarize(_callers(frame))
    coroutine: Any = owner.get_coro()
    if coroutine.cr_running:  # It may be blocking the event loop in a plain function, which only its thread shows.
        for frame in _current_frames().values():
            if coroutine.cr_frame in (frames := _callers(frame)):
                return _summarize(frames[frames.index(coroutine.cr_frame) :])
    return _summarize(_awaited(coroutine))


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


def _summarize(frames: Iterable[FrameType]) -> list[_Frame]:
    return [_Frame(frame.f_code.co_filename, frame.f_lineno or 0, frame.f_code.co_name) for frame in frames]


def _is_plumbing(frame: _Frame) -> bool:
    return frame.file.startswith(_PLUMBING)


def _from_handler(frames: list[_Frame]) -> tuple[_Frame, ...]:
    """Return the frames from the application's first one on."""
    start = max((index for index, each in enumerate(frames) if (each.file, each.function) in _ENTRY_POINTS), default=0)
    return tuple(dropwhile(lambda each: each.file.startswith(CALLER_PATHS), frames[start:]))


@functools.lru_cache(maxsize=128)  # Many jobs tend to be stuck in the same place.
def _format(frames: tuple[_Frame, ...]) -> str:
    """Format frames as in a traceback, without the middle of a deep stack."""
    summaries = [traceback.FrameSummary(*frame, lookup_line=False) for frame in frames]
    del summaries[MAX_FRAMES // 2 : -MAX_FRAMES // 2]
    return "".join(traceback.format_list(summaries))

"""Frees the local variables that an exception keeps alive."""

from __future__ import annotations

from contextlib import suppress
from types import FrameType, FunctionType, TracebackType


def drop_variables(error: BaseException | None) -> None:
    """Remove the variables from the tracebacks of an error and of those linked to it. Files and lines remain."""
    pending, seen = [error], set[int]()
    while pending:
        if (error := pending.pop()) is None or id(error) in seen:
            continue
        seen.add(id(error))
        pending += [error.__cause__, error.__context__]
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
        if isinstance(error, AttributeError):
            error.obj = None  # The object that lacked the attribute is usually one of those variables.
        error.with_traceback(_without_variables(error.__traceback__))


def _without_variables(entry: TracebackType | None) -> TracebackType | None:
    """Return a copy of a traceback with empty frames. Unlink the original, which `__exit__` calls still refer to.

    `traceback.clear_frames` is not enough, because a cleared frame keeps its function's closure.
    """
    entries, copy = [], None
    while entry is not None:
        entries.append(entry)
        entry = entry.tb_next
    for entry in reversed(entries):
        entry.tb_next = copy
        copy = TracebackType(copy, _empty_frame(entry), 0, entry.tb_lineno)
        with suppress(RuntimeError):  # The frame is still running, or suspended.
            entry.tb_frame.clear()  # A log record or an earlier error may refer to it too.
    return copy


def _empty_frame(entry: TracebackType) -> FrameType:
    """Return a frame with the same file, function and line, but no variables.

    It comes from an unstarted generator, because such a frame has no `f_back` to keep its callers alive.
    """
    original = entry.tb_frame.f_code
    code = (lambda: (yield)).__code__.replace(
        co_filename=original.co_filename, co_name=original.co_name, co_firstlineno=entry.tb_lineno
    )
    frame: FrameType = FunctionType(code, entry.tb_frame.f_globals)().gi_frame
    return frame

"""Raises an exception, or calls a function, at a chosen line of an operation, as a signal handler could."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import rota

_PACKAGE = str(Path(rota.__file__).parent)


def call_at_line(number: int, call: Callable[[], object], operation: Callable[[], object]) -> bool:
    """Run an operation. Before its line with this number, ``call`` is called on top of it.

    Lines are counted as they run in the code of Rota. Returns whether the operation has so many lines.
    """
    lines = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal lines
        if not frame.f_code.co_filename.startswith(_PACKAGE) or _is_in_finalizer(frame):
            return None
        if event == "line":
            lines += 1
            if lines == number:
                sys.settrace(None)
                call()
                return None
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        operation()
    finally:
        sys.settrace(before)
    return lines >= number


def _is_in_finalizer(frame: FrameType | None) -> bool:
    """Return whether Python would ignore an exception here. The garbage collector can run ``__del__`` at any line."""
    while frame is not None:
        if frame.f_code.co_name == "__del__":
            return True
        frame = frame.f_back
    return False


class Interrupt(BaseException):
    """Like ``KeyboardInterrupt``, but nothing else raises it."""


def raise_interrupt() -> None:
    raise Interrupt


def interrupt_at_line(number: int, operation: Callable[[], object]) -> bool:
    """Run an operation and raise ``Interrupt`` at one of its lines. Return whether it has so many lines.

    Any other exception than that one gets through, and so does the end of an operation that has swallowed it.
    """
    try:
        reached = call_at_line(number, raise_interrupt, operation)
    except Interrupt:
        return True
    assert not reached, f"the operation has swallowed the exception at line {number}"
    return False

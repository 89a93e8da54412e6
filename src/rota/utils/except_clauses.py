"""Tells which `except` clause or `with` block has stopped an exception, by reading CPython's bytecode.

Python keeps no record of how an exception was caught. But the first entry of its traceback is the outermost frame that
it reached, with the offset of the instruction that raised there. The code's exception table then leads from that offset
to each enclosing handler in turn, and the instructions of a handler load the names that it catches.

Source code would be easier to read, but is not always there. The bytecode is no stable API, so this module relies on
few of its details, and checks them on a sample function before it reads any other:

- A handler starts with `PUSH_EXC_INFO`. `WITH_EXCEPT_START` follows for a `with` block, and `POP_TOP` for a bare
  `except`. Any other clause loads its classes, compares them, and jumps to the next clause if they do not match.
- A clause's body ends with `POP_EXCEPT`, unless it raises.
- The instructions just before a `with` block evaluate its context manager.
"""

from __future__ import annotations

import dis
import functools
import inspect
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from types import CodeType, FrameType
from typing import NamedTuple

_JUMPS = frozenset(dis.hasjrel)
_ENDINGS = ("POP_EXCEPT", "RAISE_VARARGS", "RERAISE", "RETURN_")
_COMPARISONS = ("CHECK_EXC_MATCH", "CHECK_EG_MATCH")
_VARIABLE_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FAST", "LOAD_DEREF")


class Clause(NamedTuple):
    """An `except` clause, an `except*` clause or a `with` block."""

    keyword: str
    names: tuple[str, ...]
    """The dotted names in its expression. A bare `except` has `BaseException`."""
    may_reraise: bool
    may_stop: bool

    def values(self, frame: FrameType) -> Iterator[object]:
        """Yield what the names refer to in a frame, with tuples flattened. This runs none of the application's code."""
        for name in self.names:
            first, *attributes = name.split(".")
            scopes = frame.f_locals, frame.f_globals, frame.f_builtins
            value = next((scope[first] for scope in scopes if first in scope), None)
            for attribute in attributes:
                value = inspect.getattr_static(value, attribute, None)
            yield from _flatten(value)


def _flatten(value: object) -> Iterator[object]:
    if type(value) in (tuple, list):
        for member in value:  # type: ignore[attr-defined]
            yield from _flatten(member) if type(member) is tuple else [member]
    else:
        yield value


@functools.lru_cache(maxsize=1024)
def enclosing_clauses(code: CodeType, offset: int) -> tuple[Clause, ...]:
    """Return the clauses that an exception from the instruction at an offset would meet, in that order."""
    _check_interpreter()
    return tuple(_Function(code).clauses_around(offset))


def _sample() -> None:
    try:
        with suppress(KeyError):
            raise ZeroDivisionError
    except (OSError, ValueError):
        pass
    except ArithmeticError:
        raise


@functools.cache
def _check_interpreter() -> None:
    """Raise rather than misread the bytecode of a Python that compiles exception handlers in another way."""
    code = _sample.__code__
    offset = next(each.offset for each in dis.get_instructions(code) if each.opname == "RAISE_VARARGS")
    if list(_Function(code).clauses_around(offset)) != [
        Clause("with", ("suppress", "KeyError"), may_reraise=True, may_stop=True),
        Clause("except", ("OSError", "ValueError"), may_reraise=False, may_stop=True),
        Clause("except", ("ArithmeticError",), may_reraise=True, may_stop=False),
    ]:
        raise RuntimeError(
            f"Rota cannot tell how a Retry, Snooze or Fail was caught on Python {sys.version.split()[0]}: upgrade "
            "Rota, or use a Python version that it supports"
        )


class _Function:
    def __init__(self, code: CodeType) -> None:
        bytecode = dis.Bytecode(code)
        self._table = bytecode.exception_entries  # type: ignore[attr-defined]
        self._instructions = list(bytecode)
        self._index = {instruction.offset: index for index, instruction in enumerate(self._instructions)}

    def clauses_around(self, offset: int) -> Iterator[Clause]:
        visited = set()
        while entry := next((entry for entry in self._table if entry.start <= offset < entry.end), None):
            if (offset := entry.target) in visited:
                return
            visited.add(offset)
            index = self._index[offset]
            if self._instructions[index].opname != "PUSH_EXC_INFO":  # The interpreter's own cleanup.
                continue
            match self._instructions[index + 1].opname:
                case "WITH_EXCEPT_START":
                    yield self._with_block(offset)
                case _:
                    yield from self._except_clauses(index + 1)

    def _with_block(self, handler: int) -> Clause:
        start = self._index[min(entry.start for entry in self._table if entry.target == handler)]
        expression = list(takewhile(_is_in_expression, reversed(self._instructions[:start])))
        return Clause("with", _names(reversed(expression)), may_reraise=True, may_stop=True)

    def _except_clauses(self, index: int) -> Iterator[Clause]:
        """Yield the clauses of one `try` statement. A `finally` block has none."""
        keyword = "except"
        while True:
            if keyword == "except" and self._instructions[index].opname == "POP_TOP":
                yield self._clause(keyword, ("BaseException",), index)
                return
            test = list(takewhile(lambda each: not _ends_block(each), self._instructions[index:]))
            comparison = next((each for each in test if each.opname in _COMPARISONS), None)
            if comparison is None:
                return
            keyword = "except*" if comparison.opname == "CHECK_EG_MATCH" else "except"
            jump = index + len(test)
            yield self._clause(keyword, _names(test), jump + 1)
            index = self._index[self._instructions[jump].argval]

    def _clause(self, keyword: str, names: tuple[str, ...], body: int) -> Clause:
        """Follow every branch of a clause's body, to see whether it ends with a bare `raise`."""
        pending, visited, reraises = [body], set(), set()
        while pending:
            if (index := pending.pop()) in visited:
                continue
            visited.add(index)
            instruction = self._instructions[index]
            if instruction.opname.startswith(_ENDINGS):
                reraises.add(instruction.opname == "RAISE_VARARGS" and instruction.arg == 0)
                continue
            if instruction.opcode in _JUMPS:
                pending.append(self._index[instruction.argval])
            if not instruction.opname.startswith(("JUMP_FORWARD", "JUMP_BACKWARD")):
                pending.append(index + 1)
        return Clause(keyword, names, may_reraise=True in reraises, may_stop=reraises != {True})


def _ends_block(instruction: dis.Instruction) -> bool:
    return instruction.opcode in _JUMPS or instruction.opname.startswith(_ENDINGS)


def _is_in_expression(instruction: dis.Instruction) -> bool:
    return not _ends_block(instruction) and not instruction.opname.startswith(("STORE_", "POP_TOP"))


def _names(instructions: Iterable[dis.Instruction]) -> tuple[str, ...]:
    names: list[str] = []
    for instruction in instructions:
        if instruction.opname.startswith(_VARIABLE_LOADS):  # One instruction may load two variables.
            names += instruction.argval if isinstance(instruction.argval, tuple) else [instruction.argval]
        elif instruction.opname in ("LOAD_ATTR", "LOAD_METHOD") and names:
            names[-1] += f".{instruction.argval}"
    return tuple(names)

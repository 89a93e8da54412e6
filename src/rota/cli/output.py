"""Text for a terminal: times, tables and JSON documents.

Names, payloads and errors come from other programs. ``escape`` makes them harmless, and everything here uses it.
"""

from __future__ import annotations

import dataclasses
import json
import os
import re
import shlex
import shutil
import sys
import unicodedata
from collections.abc import Iterable, Sequence
from datetime import datetime
from itertools import zip_longest
from typing import TYPE_CHECKING, Any, TextIO

from rota.core import tracebacks
from rota.core.models import State

if TYPE_CHECKING:
    from rota import Group, QueueStats

# Control characters could change what is on the screen. Bidirectional marks and line separators could make a line look
# like another one. Lone surrogates cannot be encoded.
_HIDDEN = re.compile("[\x00-\x1f\x7f-\x9f\u00ad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ud800-\udfff]")

# The longest cell of a table that is not printed on a terminal. ``show`` and ``--json`` print everything.
_LONGEST_CELL = 120
_NARROWEST_COLUMN = 8
_GAP = "  "
# The size and the name of each unit of time, and up to how many seconds it is used.
_UNITS = ((1, "s", 100), (60, "m", 6_000), (3_600, "h", 172_800), (86_400, "d", float("inf")))


def escape(text: str) -> str:
    """Return text that is safe for a terminal, on one line."""
    return _HIDDEN.sub(lambda found: found[0].encode("unicode_escape").decode(), text)


def is_screen(stream: TextIO) -> bool:
    """Return whether control sequences can write anywhere on the terminal of a stream."""
    return stream.isatty() and os.name == "posix" and os.environ.get("TERM") != "dumb"


# -- Values ------------------------------------------------------------------------------------------------------------


def duration_text(seconds: float | None) -> str:
    """Return a duration as the command line takes it, such as ``90s`` or ``3h``."""
    if seconds is None:
        return ""
    if 0 < seconds < 1:
        return f"{seconds * 1_000:.0f}ms"
    size, unit = next((size, unit) for size, unit, limit in _UNITS if seconds < limit)
    return f"{round(seconds / size, 1 if seconds < 10 * size else None):g}{unit}"


def relative_text(instant: float | None, now: float) -> str:
    """Return an instant as seen from now, such as ``3m ago`` or ``in 20s``."""
    if instant is None:
        return ""
    seconds = round(instant - now)
    return "now" if not seconds else f"in {duration_text(seconds)}" if seconds > 0 else f"{duration_text(-seconds)} ago"


def time_text(instant: float | None, now: float) -> str:
    """Return an instant in the time zone of this machine, and as seen from now."""
    if instant is None:
        return ""
    try:
        local = datetime.fromtimestamp(instant).astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")
    except (OverflowError, OSError, ValueError):
        local = f"{instant:.0f} s after 1970"
    return f"{local} ({relative_text(instant, now)})"


def counted(number: int | str, what: str) -> str:
    """Return ``1 job``, ``2 jobs`` or ``10000+ jobs``."""
    return f"{number} {what}" if number == 1 else f"{number} {what}s"


def shell_command(*words: object) -> str:
    """Return a command line of Rota that can be copied into a shell."""
    return f"`{shlex.join(['rota', *map(str, words)])}`"


def count_text(stats: QueueStats, state: State) -> int | str:
    """Return the number of jobs in a state, with a plus if there are more than were counted."""
    number: int = getattr(stats, state)
    return f"{number}+" if state in stats.capped else number


def suspension_text(one: QueueStats | Group, now: float) -> str:
    """Return why a queue or a group is paused or held back by a limit, and until when."""
    text = one.reason or ("paused" if one.paused else "")
    what = "ends" if one.paused else "next job"
    return text if one.until is None else f"{text} ({what} {relative_text(one.until, now)})"


def jobs_text(ids: Iterable[int]) -> str:
    """Return the names of a few jobs."""
    return ", ".join(f"job {id}" for id in ids)


def payload_text(payload: Any) -> str:
    """Return a payload as JSON on one line, or the reason why it cannot be decoded."""
    if isinstance(payload, Exception):
        return f"<{payload}>"
    return json.dumps(payload, ensure_ascii=False, separators=(",", ":"))


def error_line(error: str | None) -> str:
    """Return an error for a table: of a traceback, only the exception that was raised last."""
    frames, raised = tracebacks.split_error(error or "")
    return raised.partition("\n")[0] if frames else error or ""


def print_json(document: Any) -> None:
    """Print one JSON document in ASCII, so that no text in it can act on a terminal."""
    print(json.dumps(document, indent=2, default=_record))


def _record(value: Any) -> Any:
    """Return the fields of a record. A payload that cannot be decoded is null, and ``payload_error`` says why."""
    fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    errors = {name: error for name, error in fields.items() if isinstance(error, Exception)}
    return fields | dict.fromkeys(errors) | {f"{name}_error": str(error) for name, error in errors.items()}


# -- Tables ------------------------------------------------------------------------------------------------------------


def print_table(columns: Sequence[str], rows: Sequence[Sequence[Any]], **needed: int) -> None:
    """Print a table. On a terminal it is not wider than the terminal."""
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    for line in table_lines(columns, rows, width, **needed):
        print(line)


def table_lines(columns: Sequence[str], rows: Sequence[Sequence[Any]], width: int | None, **needed: int) -> list[str]:
    """Return the lines of a table that is not wider than ``width``. Empty columns are left out.

    ``None`` is an empty cell. Columns of numbers are aligned to the right, and are never cut. If the terminal is too
    narrow, the last columns are left out, and the last line names them. ``needed`` has the least width of columns that
    say too little in a few characters.
    """
    cells = [["" if value is None else escape(str(value)) for value in row] for row in rows]
    kept = [(name.upper(), *column) for name, *column in zip(columns, *cells, strict=True) if any(column)]
    limits = [_LONGEST_CELL if width is None else width] * len(kept)
    widths = [min(limit, max(map(_width, column))) for limit, column in zip(limits, kept, strict=True)]
    is_number = [all(re.fullmatch(r"\d*\+?", cell) for cell in column[1:]) for column in kept]
    needs = [needed.get(name.lower(), _NARROWEST_COLUMN) for name, *_ in kept]
    least = [size if is_ else min(size, need) for size, is_, need in zip(widths, is_number, needs, strict=True)]
    omitted: list[str] = []
    if width is not None:
        while len(least) > 1 and _total(least) > width:
            least.pop()
            omitted.insert(0, kept.pop()[0])
        widths, is_number = widths[: len(least)], is_number[: len(least)]
        while _total(widths) > max(width, _total(least)):
            widths[max(range(len(widths)), key=lambda index: widths[index] - least[index])] -= 1
    lines = [
        _GAP.join(_fit(cell, size, number) for cell, size, number in zip(row, widths, is_number, strict=True)).rstrip()
        for row in zip(*kept, strict=True)
    ]
    if omitted:
        lines.append(f"(no space for {', '.join(omitted)})")
    return lines if width is None else [_fit(line, width, False).rstrip() for line in lines]


def _total(widths: list[int]) -> int:
    return sum(widths) + len(_GAP) * (len(widths) - 1)


def print_fields(fields: Iterable[tuple[str, Any]]) -> None:
    """Print names and values, one on each line. Each line of a text with several lines is indented."""
    words = {True: "yes", False: "no"}
    pairs = [
        (name, words[value] if isinstance(value, bool) else str(value))
        for name, value in fields
        if value not in (None, "")
    ]
    width = max((len(name) for name, _ in pairs), default=0)
    for name, value in pairs:
        for head, line in zip_longest([name], value.split("\n"), fillvalue=""):
            print(f"{head:<{width}}  {escape(line)}".rstrip())


def _fit(text: str, width: int, is_number: bool) -> str:
    if _width(text) > width:
        while text and _width(text) > width - 1:
            text = text[:-1]
        text += "…"
    padding = " " * (width - _width(text))
    return padding + text if is_number else text + padding


def _width(text: str) -> int:
    """Return how many columns of a terminal a text takes."""
    if text.isascii():
        return len(text)
    return sum(0 if unicodedata.combining(c) else 2 if unicodedata.east_asian_width(c) in "WF" else 1 for c in text)

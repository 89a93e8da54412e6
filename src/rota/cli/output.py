"""Terminal output: messages, tables, JSON and progress bars.

Names, payloads and errors are untrusted. Everything printed here goes through `escape`, and reaches rich as `Text` so
that it is never parsed as markup.
"""

from __future__ import annotations

import dataclasses
import json
import os
import re
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, TextIO

import click

from rota.utils.formatting import MISSING

if TYPE_CHECKING:
    from rich.console import Console
    from rich.progress import Progress
    from rich.table import Table
    from rich.text import Text

Row = Mapping[str, object]

# Control characters, invisible and bidirectional formatting characters, and lone surrogates.
_UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u00ad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ud800-\udfff]")
_NUMBER = re.compile(r"[\d,]*\+?")
_MAX_CELL_WIDTH = 120
_MIN_COLUMN_WIDTH = 14
_COLUMN_GAP = 2
_UNLIMITED_WIDTH = 10_000


class Colored(NamedTuple):
    """A table cell or field value with a colour."""

    value: object
    color: str | None


def escape(text: str) -> str:
    """Make control characters visible, so that text stays on one line and cannot manipulate the terminal."""
    return _UNSAFE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def is_terminal(stream: TextIO) -> bool:
    """Return whether a stream understands escape sequences."""
    return stream.isatty() and os.environ.get("TERM") != "dumb"


def uses_color(stream: TextIO) -> bool:
    """Return whether to colour a stream, following https://no-color.org."""
    return is_terminal(stream) and not os.environ.get("NO_COLOR")


def style(text: str, *, err: bool = False, **styles: Any) -> str:
    """Escape text, and apply `click.style` if stdout (with `err`, stderr) uses colour."""
    is_styled = any(styles.values()) and uses_color(sys.stderr if err else sys.stdout)
    return click.style(escape(text), **styles) if is_styled else escape(text)


# Messages


def echo(text: str = "", **styles: Any) -> None:
    """Print a line of the command's result."""
    click.echo(style(text, **styles))


def info(text: str) -> None:
    """Print a line that is not part of the result on stderr."""
    _echo_stderr(escape(text))


def warn(text: str) -> None:
    """Print a warning on stderr."""
    _echo_stderr(f"{style('Warning:', err=True, fg='yellow', bold=True)} {escape(text)}")


def error(text: str) -> None:
    """Print an error, which may have several lines, on stderr."""
    lines = "\n  ".join(map(escape, text.split("\n")))
    _echo_stderr(f"{style('Error:', err=True, fg='red', bold=True)} {lines}")


def _echo_stderr(text: str) -> None:
    with suppress(OSError):  # A full log disk must not keep a worker from starting.
        click.echo(text, err=True)


# JSON


def print_json(document: object) -> None:
    """Print a JSON document. Non-ASCII and control characters are escaped."""
    click.echo(json.dumps(document, indent=2, default=json_default))


def print_json_list(items: Iterable[object]) -> None:
    """Like `print_json` for a list, without holding all of its items."""
    separator = "["
    for item in items:
        text = json.dumps([item], indent=2, default=json_default)
        click.echo(separator + text.removeprefix("[").removesuffix("\n]"), nl=False)
        separator = ","
    click.echo("[]" if separator == "[" else "\n]")


def json_default(value: Any) -> object:
    """Convert a record, or whatever a custom codec has decoded, for `json.dumps`."""
    return record_fields(value) if dataclasses.is_dataclass(value) else repr(value)


def record_fields(record: Any) -> dict[str, Any]:
    """Return a dataclass's fields. An undecodable payload becomes `None`, with the reason in `payload_error`."""
    fields = {field.name: getattr(record, field.name) for field in dataclasses.fields(record)}
    errors = {name: value for name, value in fields.items() if isinstance(value, Exception)}
    return fields | dict.fromkeys(errors) | {f"{name}_error": str(value) for name, value in errors.items()}


# Fields, tables and progress bars


def print_fields(fields: Row) -> None:
    """Print aligned labels and values, omitting empty ones. Nothing is truncated."""
    cells = {label: _cell(value) for label, value in fields.items()}
    width = max(len(label) for label, (text, _) in cells.items() if text)
    for label, (text, color) in cells.items():
        for index, line in enumerate(text.split("\n") if text else []):
            prefix = "" if index else label
            click.echo(f"{style(prefix.ljust(width), dim=True)}  {style(line, fg=color)}")


def print_table(rows: Sequence[Row]) -> None:
    """Print rows whose keys are the column titles. On a terminal, the table is fitted to its width."""
    from rich.console import Console

    size = shutil.get_terminal_size()
    width = size.columns if sys.stdout.isatty() else _UNLIMITED_WIDTH
    renderer = Console(width=width, height=size.lines, color_system="standard" if uses_color(sys.stdout) else None)
    with renderer.capture() as capture:
        renderer.print(make_table(rows, width))
    for line in capture.get().splitlines():
        click.echo(line.rstrip())


def make_table(rows: Sequence[Row], width: int) -> Table:
    """Build a table without empty columns. To fit `width`, text is truncated and the last columns are dropped."""
    from rich.table import Table

    table = Table(box=None, pad_edge=False, header_style="bold", caption_justify="left", caption_style="dim")
    columns: list[list[Text]] = []
    dropped = []
    used = -_COLUMN_GAP
    for title in rows[0]:
        header, cells = make_text(title.upper()), [make_text(row[title]) for row in rows]
        if not any(cells):
            continue
        is_numeric = all(_NUMBER.fullmatch(cell.plain) for cell in cells)
        full_width = max(cell.cell_len for cell in (header, *cells))
        used += _COLUMN_GAP + (full_width if is_numeric else min(full_width, _MIN_COLUMN_WIDTH))
        if used > width and columns:
            dropped.append(header.plain)
            continue
        # rich shrinks only the columns that may wrap, so numbers always keep their digits.
        table.add_column(header, justify="right" if is_numeric else "left", no_wrap=is_numeric)
        columns.append(cells)
    for row in zip(*columns, strict=True):
        table.add_row(*row)
    if dropped:
        table.caption = f"Widen the terminal to see {', '.join(dropped)}."
    return table


def shorten(row: Row) -> Row:
    """Return a row without the text that a table has no room for."""
    return {title: value[: 2 * _MAX_CELL_WIDTH] if isinstance(value, str) else value for title, value in row.items()}


def make_text(value: object) -> Text:
    """Convert a value to a single escaped line of bounded length."""
    from rich.text import Text

    plain, color = _cell(value)
    text = Text(escape(plain[: 2 * _MAX_CELL_WIDTH]), style=color or "", no_wrap=True, overflow="ellipsis")
    text.truncate(_MAX_CELL_WIDTH)
    return text


def _cell(value: object) -> tuple[str, str | None]:
    value, color = value if isinstance(value, Colored) else (value, None)
    if isinstance(value, bool):
        return "yes" if value else "no", color
    return "" if value in (None, MISSING) else str(value), color


def make_console(stream: TextIO) -> Console:
    """Create a console for live displays."""
    from rich.console import Console

    return Console(file=stream, color_system="auto" if uses_color(stream) else None, markup=False, highlight=False)


def progress_bar() -> Progress:
    """Create a transient progress bar on stderr, which stays hidden unless that is a terminal."""
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

    console = make_console(sys.stderr)
    console.quiet = not is_terminal(sys.stderr)
    return Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TaskProgressColumn(),
        TimeElapsedColumn(),
        console=console,
        disable=console.quiet,
        transient=True,
        redirect_stdout=False,
    )


def join_ids(ids: Iterable[int]) -> str:
    """Return `job 1` or `jobs 1, 2`."""
    numbers = [str(job_id) for job_id in ids]
    return f"{'job' if len(numbers) == 1 else 'jobs'} {', '.join(numbers)}"

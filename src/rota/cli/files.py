"""File arguments, where `-` stands for stdin or stdout."""

from __future__ import annotations

import io
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, BinaryIO, cast

import click

from rota.cli import output
from rota.cli.errors import NotFound
from rota.utils.validation import is_utf8

_ARRAY_START = re.compile(r'\s*\[\s*($|[{\["]|-?[\d.]+\s*,)')


class UnreadableLine(ValueError):
    """A line is too long, or is not UTF-8 text. The message has its number."""


@contextmanager
def read_lines(path: str, description: str, limit: int, *, first_limit: int | None = None) -> Iterator[Iterator[str]]:
    """Yield a UTF-8 file's lines, without their line breaks, while showing a progress bar.

    Iterating raises `UnreadableLine` for other text, and for a line of more than `limit` characters.
    """
    progress = output.progress_bar()
    task = progress.add_task(description, total=os.path.getsize(path) if os.path.isfile(path) else None)

    def lines(file: IO[str]) -> Iterator[str]:
        number, allowed = 1, first_limit or limit
        while line := file.readline(allowed + 1):
            progress.advance(task, len(line))
            line = line.removesuffix("\n")
            if problem := _find_problem(line, allowed):
                raise UnreadableLine(f"line {number}: the text {problem}{array_advice(line)}")
            yield line
            number, allowed = number + 1, limit

    with _open_text(path, newline=None) as file:
        progress.disable |= file.isatty()  # The bar would overwrite what the user types.
        with progress:
            yield lines(file)


def read_stdin(limit: int) -> str:
    """Return all of stdin, with its own line breaks. Raise `ValueError` unless it is UTF-8 text within the limit."""
    with _open_text("-", newline="") as file:
        text = file.read(limit + 1)
    if problem := _find_problem(text, limit):
        raise ValueError(f"stdin {problem}")
    return text


def array_advice(line: str) -> str:
    """Return the end of an error message if a refused line starts a JSON array, or else an empty string."""
    if not _ARRAY_START.match(line):
        return ""
    return ". This looks like a JSON array, but JSON Lines has one value per line: convert it with jq -c '.[]'"


@contextmanager
def _open_text(path: str, *, newline: str | None) -> Iterator[IO[str]]:
    try:
        binary = click.open_file(path, "rb")
    except OSError as error:
        raise NotFound(f"cannot read {path!r}: {error.strerror}") from None
    with binary:
        # A strict decoder would fail while it reads ahead, and could not tell which line has the wrong byte.
        text = io.TextIOWrapper(cast(BinaryIO, binary), "utf-8-sig", "surrogateescape", newline)
        try:
            yield text
        finally:
            text.detach()  # Closing it would close stdin too.


def _find_problem(text: str, limit: int) -> str | None:
    if "\0" in text:
        return "has NUL bytes, as UTF-16 and binary files do: save it as UTF-8"
    if not is_utf8(text):
        return "is not valid UTF-8: save it as UTF-8, and not as UTF-16 or in a legacy encoding"
    if len(text) > limit:
        return f"is longer than the limit of {limit:,} characters"
    return None


@contextmanager
def write_atomically(path: str) -> Iterator[IO[str]]:
    """Open a text file that only its owner can read, and that replaces `path` only if the block succeeds."""
    target = Path(path)
    if path == "-" or (target.exists() and not target.is_file()):  # Pipes and devices cannot be replaced.
        with click.open_file(path, "w") as stream:
            yield stream
            stream.flush()
        return
    target = target.resolve()
    try:
        descriptor, temporary = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
    except OSError as error:
        raise NotFound(f"cannot write {path!r}: {error.strerror}") from None
    try:
        with open(descriptor, "w", encoding="utf-8", newline="\n") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        os.replace(temporary, target)
    finally:
        Path(temporary).unlink(missing_ok=True)

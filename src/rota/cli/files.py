"""File arguments, where `-` stands for stdin or stdout."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import click

from rota.cli import output
from rota.cli.errors import NotFound


@contextmanager
def read_lines(path: str, description: str) -> Iterator[Iterator[bytes]]:
    """Yield a file's lines while showing a progress bar."""
    try:
        file = click.open_file(path, "rb")
    except OSError as error:
        raise NotFound(f"cannot read {path!r}: {error.strerror}") from None
    progress = output.progress_bar()
    progress.disable |= file.isatty()  # The bar would overwrite what the user types.
    task = progress.add_task(description, total=os.path.getsize(path) if os.path.isfile(path) else None)

    def lines() -> Iterator[bytes]:
        for line in file:
            progress.advance(task, len(line))
            yield line

    with file, progress:
        yield lines()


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

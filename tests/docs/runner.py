"""Runs the examples of one page in the current directory: ``python runner.py PAGE``.

The Python blocks of a page share one module. A block that begins with the name of a file in a comment is written to
that file, for later blocks to use. An ``output`` block has what the Python block before it prints. Console blocks run
in a shell. In an output, ``...`` stands for any text.
"""

from __future__ import annotations

import contextlib
import io
import logging
import os
import re
import signal
import subprocess
import sys
import time
import types
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, NamedTuple

# Seconds after which a page counts as hanging. Only a guard: no machine that works needs as long.
PATIENCE = 240

_FENCE = re.compile(r"^```(?P<kind>[^\n`]*)\n(?P<text>.*?)^```$", re.DOTALL | re.MULTILINE)
_FILE = re.compile(r"# (?P<name>[\w./-]+\.py)\n")
# A command, which may go on after a backslash, and its output.
_COMMAND = re.compile(r"^\$ (?P<command>(?:.*\\\n)*.*)\n(?P<output>(?:(?!\$ ).*\n)*)", re.MULTILINE)


class WrongExample(Exception):
    """An example does not do what its page says."""


class Block(NamedTuple):
    """A fenced block of a page. ``line`` is the number of its first line of text."""

    kind: str
    text: str
    line: int

    @property
    def file(self) -> str | None:
        """The name of the file that the block belongs into."""
        found = _FILE.match(self.text) if self.kind == "python" else None
        return found and found["name"]


def read_blocks(text: str) -> list[Block]:
    """Return the fenced blocks of a page, in order."""
    return [
        Block(found["kind"].strip(), found["text"], text.count("\n", 0, found.start("text")) + 1)
        for found in _FENCE.finditer(text)
    ]


def run_page(page: Path) -> int:
    """Run all examples of a page, and return how many there were. Raises ``WrongExample`` for the first wrong one."""
    # Otherwise, the worker would print its warnings to stderr.
    logging.getLogger("rota").addHandler(logging.NullHandler())
    module = types.ModuleType("page")
    sys.modules["page"] = module
    sys.path.insert(0, "")
    blocks = read_blocks(page.read_text(encoding="utf-8"))
    deadline = time.monotonic() + PATIENCE
    count = 0
    for block, following in zip(blocks, [*blocks[1:], None], strict=True):
        if block.file:
            Path(block.file).parent.mkdir(parents=True, exist_ok=True)
            Path(block.file).write_text(block.text, encoding="utf-8")
        elif block.kind == "python":
            printed = run_python(page, block, module)
            if following and following.kind == "output":
                compare(following.text, printed, f"{page}:{block.line}")
            count += 1
        elif block.kind == "console":
            for command in _COMMAND.finditer(block.text):
                line = block.line + block.text.count("\n", 0, command.start())
                run_command(command["command"], command["output"], f"{page}:{line}", deadline)
                count += 1
    return count


def run_python(page: Path, block: Block, module: types.ModuleType) -> str:
    """Run a block, and return what it prints."""
    # Line numbers in tracebacks are those of the page.
    code = compile("\n" * (block.line - 1) + block.text, str(page), "exec")
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed):
        exec(code, module.__dict__)
    return printed.getvalue()


def run_command(command: str, output: str, place: str, deadline: float) -> None:
    """Run a command, and compare what it prints if the page shows an output.

    A line ``^C`` in the output stands for Ctrl-C, which the command gets when it has printed everything above it.
    """
    above, interrupt, below = output.partition("^C\n")
    if interrupt:
        # Otherwise, the shell would end with the signal, whatever the command does.
        command = f"exec {command}"
    with TemporaryFile() as file:
        process = subprocess.Popen(
            ["sh", "-c", command], stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.STDOUT, process_group=0
        )
        try:
            if interrupt:
                while not matches(above, read(file)) and process.poll() is None and time.monotonic() < deadline:
                    time.sleep(0.05)
                # If the command has ended by itself, what it has printed says why.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGINT)
            code = process.wait(max(deadline - time.monotonic(), 10))
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        printed = read(file)
    # Celery's worker ends with 1 after Ctrl-C.
    if code and not (interrupt and code == 1 and command.startswith("exec celery ")):
        raise WrongExample(f"{place}: {command}\nended with exit code {code}:\n{printed}")
    if output:
        compare(above + below, printed, place)


def read(file: IO[bytes]) -> str:
    """Return what a command has printed into a file so far."""
    # The command shares the position in the file, so this must not change it.
    return os.pread(file.fileno(), 1_000_000, 0).decode()


def compare(shown: str, printed: str, place: str) -> None:
    """Raise ``WrongExample`` if an example prints something else than its page shows."""
    if not matches(shown, printed):
        raise WrongExample(f"{place}: the page shows\n{shown}\nbut the example prints\n{printed}")


def matches(shown: str, printed: str) -> bool:
    """Return whether an example prints what its page shows."""
    shown, printed = (re.sub(r"[ \t]+$", "", text.strip("\n"), flags=re.MULTILINE) for text in (shown, printed))
    return re.fullmatch(".*?".join(re.escape(part) for part in shown.split("...")), printed, re.DOTALL) is not None


if __name__ == "__main__":
    try:
        print(f"{run_page(Path(sys.argv[1]))} examples")
    except WrongExample as error:
        sys.exit(str(error))

"""Execute a page's examples in the current directory: `python runner.py PAGE`.

- `python` blocks share one namespace. A block that starts with a file name in a comment is saved to that file.
- An `output` block is the expected output of the Python block before it.
- `console` blocks run in a shell. Each command must succeed, and match its output if the page shows any.
- In expected output, `...` matches any text.
- Guides omit the URL for brevity, so the warning about that is ignored, except on the pages that new users start with.
- No example may get a warning that it has replaced a task.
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
import warnings
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, NamedTuple

PAGE_TIMEOUT_SECONDS = 240
WARNING_PREFIX = "Python warning: "

_FENCE = re.compile(r"^```(?P<kind>[^\n`]*)\n(?P<text>.*?)^```$", re.DOTALL | re.MULTILINE)
_FILE = re.compile(r"# (?P<name>[\w./-]+\.py)\n")
# A command, with any continuation lines, and its expected output.
_COMMAND = re.compile(r"^\$ (?P<command>(?:.*\\\n)*.*)\n(?P<output>(?:(?!\$ ).*\n)*)", re.MULTILINE)

_FALLBACK_WARNING = re.compile(r"^.*ROTA_URL is not set, .*\n", re.MULTILINE)
_FIRST_PAGES = re.compile(r"(README|quickstart|docs/index|sqlalchemy)\.md:")


class ExampleError(Exception):
    """An example failed or printed unexpected output."""


class Block(NamedTuple):
    """A fenced code block whose content starts at `line`."""

    kind: str
    text: str
    line: int

    @property
    def file(self) -> str | None:
        """The path to save the block to, if it names one."""
        match = _FILE.match(self.text) if self.kind == "python" else None
        return match and match["name"]


def read_blocks(text: str) -> list[Block]:
    """Return the fenced blocks of a page, in order."""
    return [
        Block(match["kind"].strip(), match["text"], text.count("\n", 0, match.start("text")) + 1)
        for match in _FENCE.finditer(text)
    ]


def run_page(page: Path) -> int:
    """Run a page's examples and return their count. Stop at the first failure."""
    # Keep the worker's warnings off stderr, which must stay empty.
    logging.getLogger("rota").addHandler(logging.StreamHandler(io.StringIO()))
    module = module_from_spec(ModuleSpec("page", Loader()))  # Without a loader, formatting a traceback warns.
    sys.modules["page"] = module
    sys.path.insert(0, "")
    blocks = read_blocks(page.read_text(encoding="utf-8"))
    deadline = time.monotonic() + PAGE_TIMEOUT_SECONDS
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
    # Pad the source so that tracebacks show the page's line numbers.
    code = compile("\n" * (block.line - 1) + block.text, str(page), "exec")
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed):
        exec(code, module.__dict__)
    return printed.getvalue()


def run_command(command: str, output: str, location: str, deadline: float) -> None:
    """Run a shell command and check its output.

    A `^C` line sends SIGINT once the command has printed everything above that line.
    """
    above, interrupt, below = output.partition("^C\n")
    if interrupt:
        # Replace the shell, so that the exit status is the command's own.
        command = f"exec {command}"
    with TemporaryFile() as file:
        process = subprocess.Popen(
            ["sh", "-c", command], stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.STDOUT, process_group=0
        )
        try:
            if interrupt:
                while not matches(above, read(file)) and process.poll() is None and time.monotonic() < deadline:
                    time.sleep(0.05)
                # The command may already have exited.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGINT)
            code = process.wait(max(deadline - time.monotonic(), 10))
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        printed = read(file)
    # Celery's worker exits with status 1 after Ctrl-C, even if its shutdown is clean.
    if code and not (code == 1 and command.startswith("exec celery ")):
        raise ExampleError(f"{location}: {command}\nexited with status {code}:\n{printed}")
    if _FIRST_PAGES.search(location) and _FALLBACK_WARNING.search(printed):
        raise ExampleError(f"{location}: {command}\nprinted a warning:\n{printed}")
    if output:
        compare(above + below, printed, location)


def read(file: IO[bytes]) -> str:
    """Return what a command has printed into a file so far."""
    # pread leaves the file offset alone, which the command shares.
    return os.pread(file.fileno(), 1_000_000, 0).decode()


def compare(expected: str, printed: str, location: str) -> None:
    """Raise `ExampleError` unless the output matches."""
    if not matches(expected, printed):
        raise ExampleError(f"{location}: expected\n{expected}\nbut got\n{printed}")


def matches(expected: str, printed: str) -> bool:
    """Compare output, ignoring trailing whitespace and treating `...` as a wildcard."""
    printed = _FALLBACK_WARNING.sub("", printed)
    expected, printed = (re.sub(r"[ \t]+$", "", text.strip("\n"), flags=re.MULTILINE) for text in (expected, printed))
    return re.fullmatch(".*?".join(re.escape(part) for part in expected.split("...")), printed, re.DOTALL) is not None


def format_warning(
    message: Warning | str, category: type[Warning], filename: str, lineno: int, line: object = None
) -> str:
    """Put a warning on one marked line, so that the test can tell it from anything else on stderr."""
    return f"{WARNING_PREFIX}{filename}:{lineno}: {category.__name__}: {' '.join(str(message).split())}\n"


if __name__ == "__main__":
    warnings.formatwarning = format_warning
    try:
        print(f"{run_page(Path(sys.argv[1]))} examples")
    except ExampleError as error:
        sys.exit(str(error))

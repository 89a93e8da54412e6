"""Generate each `_sync` package from the `_async` beside it. With `--check`, only verify that it is up to date."""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import unasync
from ruff import find_ruff_bin

PACKAGE = Path(__file__).resolve().parent.parent / "src" / "rota"
HAND_WRITTEN = {"__init__.py", "runtime.py"}
CLASSES = ["Batch", "Job", "JobHandle", "Lease", "Listener", "Queue", "Schedules", "Store", "Transaction", "Transport"]
CLASSES += ["StoredLease", "StoredTransport", "StoreOperations"]
REPLACEMENTS = {f"Async{name}": name for name in CLASSES} | {
    "_async": "_sync",
    "aapply_hooks": "apply_hooks",
    "async_store": "stores",
    "asynccontextmanager": "contextmanager",
    "AsyncExitStack": "ExitStack",
    "enter_async_context": "enter_context",
}


def generate(source: Path, target: Path) -> str:
    """Return the formatted sync version of an async module."""
    with tempfile.TemporaryDirectory() as directory:
        unasync.unasync_files([str(source)], [unasync.Rule(str(source.parent), directory, REPLACEMENTS)])
        code = Path(directory, source.name).read_text(encoding="utf-8")
    # unasync leaves the examples in docstrings alone.
    code = re.sub(r"^( *(?:>>>|\.\.\.) .*?)(?:await|async) ", r"\1", code, flags=re.MULTILINE)
    code = f"# Generated from _async/{source.name} by tools/generate.py. Do not edit.\n{code}"
    for command in (["check", "--quiet", "--fix", "--unsafe-fixes", "--select=I,C416,UP028"], ["format"]):
        ruff = [find_ruff_bin(), *command, "--stdin-filename", str(target)]
        code = subprocess.check_output(ruff, input=code, encoding="utf-8")
    return code


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail instead of writing files")
    check = parser.parse_args().check
    for source in sorted(PACKAGE.glob("**/_async/*.py")):
        if source.name in HAND_WRITTEN:
            continue
        target = source.parents[1] / "_sync" / source.name
        code = generate(source, target)
        if not check:
            target.write_text(code, encoding="utf-8")
        elif not target.exists() or target.read_text(encoding="utf-8") != code:
            sys.exit(f"{target} is out of date: run python tools/generate.py")


if __name__ == "__main__":
    main()

"""Watches a project's Python files for `rota worker --reload`."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import suppress

import watchfiles

_WATCH_TIMEOUT_MS = 200
_POLL_INTERVAL = 0.5
_FILTER = watchfiles.PythonFilter()


def watch(directory: str) -> Iterator[set[str]]:
    """Start watching, and return an iterator of changed paths. While nothing changes, it yields empty sets."""
    changes = _watch(directory)
    next(changes)
    return changes


def _watch(directory: str) -> Iterator[set[str]]:
    events = watchfiles.watch(directory, watch_filter=_FILTER, rust_timeout=_WATCH_TIMEOUT_MS, yield_on_timeout=True)
    # watchfiles gives up at the first folder that it cannot read, such as a database's Docker volume. With inotify, it
    # raises PermissionError at the start. When it polls, as on WSL, it raises a RuntimeError at any time. Its
    # `ignore_permission_denied` only hides the former, and leaves the remaining folders unwatched.
    with suppress(PermissionError, RuntimeError):
        yield from ({path for _, path in changes} for changes in events)
        return
    before = _modification_times(directory)
    while True:
        time.sleep(_POLL_INTERVAL)
        after = _modification_times(directory)
        yield {path for path, _ in before.items() ^ after.items()}
        before = after


def _modification_times(directory: str) -> dict[str, int]:
    """Scan the Python files in all readable folders, except virtual environments, which are too large to poll."""
    times, seen = {}, set()
    for folder, subfolders, names in os.walk(directory, followlinks=True):
        real_path = os.path.realpath(folder)  # Symbolic links can form a cycle.
        if real_path in seen or ("pyvenv.cfg" in names and folder != directory):
            subfolders.clear()
            continue
        seen.add(real_path)
        subfolders[:] = sorted(name for name in subfolders if name not in _FILTER.ignore_dirs)
        for path in (os.path.join(folder, name) for name in names):
            if _FILTER(watchfiles.Change.modified, path):
                with suppress(OSError):
                    times[path] = os.stat(path).st_mtime_ns
    return times

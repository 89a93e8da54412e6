"""Installs database servers from conda-forge on machines that lack them.

`python tests/support/conda_forge.py [PACKAGE VERSION]` prints the package's `bin` directory, by default PostgreSQL's.

Installations are cached per user and version.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

VERSION = 18


def find_binaries(package: str = "postgresql", version: int | str = VERSION) -> Path:
    """Return a package's `bin` directory, installing it on first use."""
    spec = f"{package} {version}.*"
    return cached_directory(f"{package}-{version}", lambda folder: asyncio.run(_install(spec, folder))) / "bin"


def cached_directory(name: str, create: Callable[[Path], None]) -> Path:
    """Return a directory that all test processes share, creating it on first use."""
    # The unprivileged user that runs the server cannot read root's home directory.
    cache = Path.home() / ".cache" if os.geteuid() else Path("/var/cache")
    folder = cache / "rota-tests" / name
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (complete := folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            create(folder)
            complete.touch()
    return folder


async def _install(spec: str, folder: Path) -> None:
    import rattler

    records = await rattler.solve(
        sources=["conda-forge"], specs=[spec], virtual_packages=rattler.VirtualPackage.detect()
    )
    await rattler.install(records, target_prefix=folder, show_progress=False)


if __name__ == "__main__":
    print(find_binaries(*sys.argv[1:]))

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
from functools import partial
from pathlib import Path

VERSION = 18
# A firewall that drops packets would otherwise stall the tests. In seconds.
INDEX_TIMEOUT = 60
DOWNLOAD_TIMEOUT = 900

announce: Callable[[str], None] = partial(print, file=sys.stderr, flush=True)
"""Tells the user about a download. pytest replaces it to get past its output capturing."""

failures: dict[str, str] = {}
"""Why each package could not be downloaded, so that thousands of tests do not try again."""


def find_binaries(package: str = "postgresql", version: int | str = VERSION) -> Path:
    """Return a package's `bin` directory, installing it on first use. Raise `ConnectionError` if that fails."""
    name = f"{package}-{version}"

    def download(folder: Path) -> None:
        announce(f"Downloading {package} {version} from conda-forge to {folder}")
        asyncio.run(_install(f"{package} {version}.*", folder))

    if name not in failures:
        try:
            return cached_directory(name, download) / "bin"
        except Exception as error:  # rattler's exceptions have no common base class.
            failures[name] = str(error).partition("\n")[0] or type(error).__name__
    raise ConnectionError(failures[name])


def cached_directory(name: str, create: Callable[[Path], None]) -> Path:
    """Return a directory that all test processes share, creating it on first use."""
    # The unprivileged user that runs the server cannot read root's home directory.
    cache = Path.home() / ".cache" if os.geteuid() else Path("/var/cache")
    if not os.access(cache if cache.exists() else cache.parent, os.W_OK):  # As for `nobody`.
        cache = Path(__file__).parents[2] / ".cache"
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

    async with asyncio.timeout(INDEX_TIMEOUT):
        records = await rattler.solve(
            sources=["conda-forge"], specs=[spec], virtual_packages=rattler.VirtualPackage.detect()
        )
    async with asyncio.timeout(DOWNLOAD_TIMEOUT):
        await rattler.install(records, target_prefix=folder, show_progress=False)


if __name__ == "__main__":
    print(find_binaries(*sys.argv[1:]))

"""A Redis server, for the pages about libraries that need one."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import conda_forge
from support.wait import until


@pytest.fixture
def redis_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """An empty server: the system's, or else conda-forge's."""
    program = shutil.which("redis-server") or conda_forge.find_binaries("redis-server", 8) / "redis-server"
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    folder = tmp_path_factory.mktemp("redis")
    with open(folder / "log", "wb") as log:
        server = subprocess.Popen(
            # With an append-only file, Rota does not warn.
            [program, "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "yes"],
            cwd=folder,
            stdout=log,
            stderr=log,
        )
    try:
        until(lambda: b"Ready to accept connections" in Path(folder / "log").read_bytes())
        yield f"redis://127.0.0.1:{port}"
    finally:
        server.kill()
        server.wait()

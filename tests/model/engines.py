"""Open engines with settings tuned for running thousands of traces."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from rota.engines import open_engine
from rota.engines.protocol import Engine
from support.machine import ram_disk

ENGINES = ("memory", "sqlite", "postgresql", "valkey")


@contextmanager
def temporary_engine(name: str, clock: Callable[[], int], server_url: str = "") -> Iterator[Engine]:
    """Open an engine with the given clock."""
    folder = tempfile.mkdtemp(prefix="rota-model-", dir=ram_disk())
    urls = {"memory": "memory://?codec=json", "sqlite": f"sqlite:///{folder}/model.db"}
    options = {
        "memory": {},
        "sqlite": {"durability": "normal"},
        "postgresql": {"create": True, "pool_size": 1, "notify": False, "options": "-c synchronous_commit=off"},
        "valkey": {},
    }
    engine = open_engine(urls.get(name, server_url), options[name], clock)
    try:
        yield engine
    finally:
        engine.close()
        shutil.rmtree(folder)


@contextmanager
def new_server_url(name: str) -> Iterator[str]:
    """Start a server if this engine needs one, and return the URL of an empty database."""
    server: Any
    if name == "postgresql":
        from support.postgres import Server as Postgres

        server = Postgres()
        url = server.dsn(server.create_database())
    elif name == "valkey":
        from support.valkey import Server as Valkey

        server = Valkey()
        url = server.url()
    else:
        yield ""
        return
    try:
        yield url
    finally:
        server.close()

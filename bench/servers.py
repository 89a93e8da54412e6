"""Throwaway databases with production durability settings."""

import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
import redis
from tests.support.conda_forge import find_binaries

from bench.processes import cpu_seconds, spawn, wait_until

SILENT = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


@dataclass
class Server:
    version: str
    reset: Callable[[], str]
    """Delete all data and return the URL of an empty database."""
    pid: int | None = None
    port: int | None = None

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.pid) if self.pid else 0.0


@contextmanager
def start_memory() -> Iterator[Server]:
    yield Server("", lambda: "memory://")


@contextmanager
def start_sqlite() -> Iterator[Server]:
    with _data_directory() as directory:

        def reset() -> str:
            for previous in Path(directory).iterdir():
                shutil.rmtree(previous)
            return f"sqlite:///{tempfile.mkdtemp(dir=directory)}/bench.db"

        yield Server(sqlite3.sqlite_version, reset)


@contextmanager
def start_redis() -> Iterator[Server]:
    """Start Redis with an append-only file that is synced every second."""
    program, port = find_binaries("redis-server", 7) / "redis-server", _free_port()
    settings = f"--bind 127.0.0.1 --port {port} --appendonly yes --auto-aof-rewrite-percentage 0".split()
    with _data_directory() as directory, spawn([program, *settings, "--save", ""], cwd=directory, **SILENT) as process:
        wait_until(lambda: _is_listening(port))
        client = redis.Redis("127.0.0.1", port, socket_timeout=60)

        def reset() -> str:
            client.flushall()
            client.bgrewriteaof()  # Otherwise the file keeps every payload of the whole run.
            wait_until(lambda: not client.info("persistence")["aof_rewrite_in_progress"])
            return f"redis://127.0.0.1:{port}/0"

        yield Server(client.info()["redis_version"], reset, process.pid, port)


@contextmanager
def start_postgres() -> Iterator[Server]:
    """Start PostgreSQL with its default settings, which sync every commit."""
    binaries, port = find_binaries(), _free_port()
    url = f"postgresql://postgres@127.0.0.1:{port}"
    address = ["-h", "127.0.0.1", "-p", str(port)]
    with _data_directory() as directory:
        options = {"cwd": directory, **SILENT}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            options["user"] = "nobody"
            shutil.chown(directory, "nobody")
        initdb = [binaries / "initdb", "-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C"]
        subprocess.run(initdb, check=True, **options)
        with spawn([binaries / "postgres", "-D", "data", "-k", directory, *address], **options) as process:
            wait_until(lambda: subprocess.call([binaries / "pg_isready", "-q", *address]) == 0)
            with psycopg.connect(url, autocommit=True) as admin:

                def reset() -> str:
                    admin.execute("DROP DATABASE IF EXISTS bench WITH (FORCE)")
                    admin.execute("CREATE DATABASE bench")
                    return f"{url}/bench"

                yield Server(admin.info.parameter_status("server_version"), reset, process.pid, port)
            # Unlike SIGKILL, this lets the server release its shared memory.
            process.send_signal(signal.SIGQUIT)
            process.wait()


SERVERS = {"Redis": start_redis, "PostgreSQL": start_postgres, "SQLite": start_sqlite, "Memory": start_memory}


def _data_directory() -> tempfile.TemporaryDirectory:
    # /tmp is often a RAM disk, where fsync is free.
    return tempfile.TemporaryDirectory(prefix="rota-bench-", dir="/var/tmp")


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def _is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0

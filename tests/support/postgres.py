"""A real PostgreSQL server for the tests, and databases on it.

In order of preference: the running server at `ROTA_TEST_POSTGRES_DSN` (its role needs CREATEDB), the binaries in
`ROTA_TEST_PG_BINDIR`, the system's newest installation, and conda-forge.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import pwd
import re
import shutil
import signal
import subprocess
import tempfile
import time
from functools import cache, partial
from pathlib import Path
from typing import Any

import psutil
import psycopg

from support import conda_forge
from support.machine import MissingServer, die_with_parent, ram_disk
from support.ports import reserve_port
from support.wait import WAIT_TIMEOUT

OLDEST_VERSION = 14
_numbers = itertools.count(1)


@cache
def find_binaries() -> Path:
    """Return the directory of `initdb` and `postgres`, or skip the current test."""
    if given := os.environ.get("ROTA_TEST_PG_BINDIR"):
        return Path(given)
    candidates = [*Path("/usr/lib/postgresql").glob("*/bin/postgres"), *Path("/usr").glob("pgsql-*/bin/postgres")]
    if on_path := shutil.which("postgres"):
        candidates.append(Path(on_path).resolve())
    if candidates and _major_version(newest := max(candidates, key=_major_version)) >= OLDEST_VERSION:
        return newest.parent
    try:
        return conda_forge.find_binaries()
    except ConnectionError as error:
        remedy = "Install it (Debian: apt install postgresql), or set ROTA_TEST_PG_BINDIR to its bin directory."
        raise MissingServer(f"PostgreSQL {OLDEST_VERSION}+", error, remedy) from None


@cache
def _major_version(program: Path) -> int:
    output = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    return int(match[0]) if (match := re.search(r"\d+", output)) else 0


class Server:
    """A temporary or external server. `durable` enables fsync, for crash tests."""

    def __init__(
        self, *, durable: bool = False, settings: tuple[str, ...] = (), environment: dict[str, str] | None = None
    ) -> None:
        self._environment = environment or {}
        self.process: subprocess.Popen[bytes] | None = None
        self._external_dsn = None if durable or settings else os.environ.get("ROTA_TEST_POSTGRES_DSN")
        if self._external_dsn:
            return
        self.binaries = find_binaries()
        fast = () if durable else ("fsync=off", "full_page_writes=off")
        # With mmap, nothing goes into /dev/shm, where a killed server would leave it.
        self._settings = ("dynamic_shared_memory_type=mmap", *fast, *settings)
        # Crash tests need the data to survive on disk.
        self.folder = Path(tempfile.mkdtemp(prefix="rota-pg-", dir=None if durable else ram_disk()))
        self.folder.chmod(0o755)
        self._user = _unprivileged_user()
        if self._user is not None:
            os.chown(self.folder, self._user.pw_uid, self._user.pw_gid)
        self.data = self.folder / "data"
        self.port = reserve_port()
        try:
            self._initialize()
            self.start()
        except BaseException:
            self.close()
            raise

    def _initialize(self) -> None:
        """Create the data directory. `initdb` is slow, so its result is cached for each PostgreSQL build."""

        def initdb(template: Path) -> None:
            options = "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync"
            done = self._run([self.binaries / "initdb", "-D", self.data, *options])
            if done.returncode:
                raise RuntimeError(f"initdb failed: {done.stderr.decode(errors='replace')}")
            template.mkdir()
            subprocess.run(["mv", self.data, template], check=True)

        build = (self.binaries / "postgres").stat()
        template = conda_forge.cached_directory(
            f"initdb-{build.st_size}-{build.st_mtime_ns}-{self.folder.owner()}", initdb
        )
        # Unlike `shutil`, these commands preserve the owner.
        subprocess.run(["cp", "-pR", template / "data", self.data], check=True)

    def start(self) -> None:
        """Start or restart the server, and wait until it accepts connections."""
        settings = ("listen_addresses=127.0.0.1", f"port={self.port}", f"unix_socket_directories={self.folder}")
        words = [word for setting in (*settings, "max_connections=200", *self._settings) for word in ("-c", setting)]
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(
                [self.binaries / "postgres", "-D", self.data, *words],
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env=os.environ | self._environment,
                preexec_fn=partial(die_with_parent, signal.SIGQUIT),
                **self._identity(),
            )
        deadline = time.monotonic() + WAIT_TIMEOUT
        while True:
            try:
                psycopg.connect(self.dsn()).close()
                return
            except psycopg.OperationalError:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"the server did not start: {(self.folder / 'log').read_text()}") from None
                time.sleep(0.02)

    def stop(self, how: signal.Signals = signal.SIGINT, timeout: float = WAIT_TIMEOUT) -> None:
        """Stop the server, or kill it after `timeout` seconds. SIGINT is a fast shutdown, SIGQUIT an immediate one."""
        if self.process is None:
            return
        self.process.send_signal(how)
        try:
            self.process.wait(timeout)
        except subprocess.TimeoutExpired:
            # Each backend leads its own process group, so they have to be killed one by one.
            for process in (*psutil.Process(self.process.pid).children(), self.process):
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
            self.process.wait()
        self.process = None

    def crash(self) -> None:
        """Stop without a checkpoint, so that the next start runs crash recovery."""
        self.stop(signal.SIGQUIT)

    def close(self) -> None:
        """Stop the server and remove its data."""
        if not self._external_dsn:
            self.stop(signal.SIGQUIT, timeout=5)
            shutil.rmtree(self.folder, ignore_errors=True)

    def dsn(self, database: str = "postgres") -> str:
        """Return the URL of a database."""
        if self._external_dsn:
            options = psycopg.conninfo.conninfo_to_dict(self._external_dsn)
            user, password = options.get("user", "postgres"), options.get("password")
            secret = f":{password}" if password else ""
            return f"postgresql://{user}{secret}@{options['host']}:{options.get('port', 5432)}/{database}"
        return f"postgresql://postgres@127.0.0.1:{self.port}/{database}"

    def execute(self, text: str, database: str = "postgres") -> list[Any]:
        """Run a statement as the superuser and return its rows."""
        with psycopg.connect(self.dsn(database), autocommit=True) as connection:
            cursor = connection.execute(text)  # type: ignore[call-overload]
            return cursor.fetchall() if cursor.description else []

    def create_database(self, template: str | None = None) -> str:
        """Create a database and return its name."""
        name = f"rota_test_{os.getpid()}_{next(_numbers)}"
        with psycopg.connect(self.dsn(), autocommit=True) as connection:
            # WAL_LOG avoids a checkpoint, but needs PostgreSQL 15.
            strategy = " STRATEGY wal_log" if connection.info.server_version >= 150000 else ""
            connection.execute(f'CREATE DATABASE "{name}" TEMPLATE "{template or "template0"}"{strategy}')  # type: ignore[call-overload]
        return name

    def drop_database(self, name: str) -> None:
        """Drop a database, terminating its sessions."""
        with contextlib.suppress(psycopg.Error):
            self.execute(f'DROP DATABASE IF EXISTS "{name}" WITH (FORCE)')

    def terminate_sessions(self, database: str) -> int:
        """Terminate a database's sessions, wait until they have exited, and return their number."""
        rows = self.execute(
            f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = '{database}'"
        )
        return len(rows)

    def _identity(self) -> dict[str, Any]:
        if self._user is None:
            return {}
        return {"user": self._user.pw_uid, "group": self._user.pw_gid, "extra_groups": []}

    def _run(self, command: list[Any]) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(command, capture_output=True, cwd=self.folder, check=False, **self._identity())


def is_blocking(connection: psycopg.Connection[Any]) -> bool:
    """Return whether another session is waiting for one of this connection's locks."""
    sql = "SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))"
    return connection.execute(sql).rowcount > 0


def _unprivileged_user() -> pwd.struct_passwd | None:
    """Return the user to run the server as if we are root, which PostgreSQL refuses."""
    if os.geteuid():
        return None
    for name in ("postgres", "nobody"):
        with contextlib.suppress(KeyError):
            return pwd.getpwnam(name)
    raise RuntimeError("run the tests as a normal user: there is neither a user postgres nor nobody for the server")

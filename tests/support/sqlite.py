"""Access to the SQLite database beneath a store."""

import json
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import rota

OpenStore = Callable[..., rota.Store]


def connect(path: Path) -> closing[sqlite3.Connection]:
    """Connect as an unrelated program would, in autocommit mode."""
    return closing(sqlite3.connect(path, isolation_level=None, check_same_thread=False))


def writer_of(store: Any) -> sqlite3.Connection:
    """Return the connection that a store writes on."""
    return store.session.engine.connections.writer.cursor.connection


def count_steps(store: Any, action: Callable[[], object]) -> int:
    """Return the number of instructions that SQLite's virtual machine executes for an action."""
    steps = 0

    def step() -> None:
        nonlocal steps
        steps += 10

    connections = [writer_of(store), store.session.engine.connections.reader.cursor.connection]
    for connection in connections:
        connection.set_progress_handler(step, 10)
    action()
    for connection in connections:
        connection.set_progress_handler(None, 0)
    assert steps > 0
    return steps


@contextmanager
def traced_writes(store: rota.Store) -> Iterator[list[str]]:
    """Collect the statements on a store's writer connection."""
    statements: list[str] = []
    writer_of(store).set_trace_callback(statements.append)
    yield statements
    writer_of(store).set_trace_callback(None)


def count_jobs_externally(path: Path) -> int:
    """Count the live jobs from another process, which deletes the WAL on exit if it sees no other connection."""
    program = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], timeout=60)
assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
print(*connection.execute("SELECT count(*) FROM rota_jobs").fetchone())
connection.close()
"""
    return int(subprocess.check_output([sys.executable, "-c", program, path]))


def restore_release(release: str, path: Path, *, journal_mode: str = "wal") -> None:
    """Write the sample store of an earlier release to a file, without migrating it."""
    script = (Path(__file__).parents[1] / "releases" / release / "sqlite.sql").read_text(encoding="utf-8")
    with connect(path) as connection:
        connection.executescript(f"PRAGMA synchronous = off; PRAGMA journal_mode = {journal_mode}; {script}")
        # An export refuses a job whose last lease has expired.
        connection.execute("UPDATE rota_jobs SET max_attempts = attempts + 1 WHERE token IS NOT NULL")


def report_worker(path: Path, worker_id: str, release: str, seen_at: float) -> None:
    """Store a worker's report as an earlier release would."""
    about = {"host": "h", "version": release, "process": 1, "queues": [], "concurrency": 1, "busy": 0, "running": []}
    if release != "0.1.0":
        about |= {"limits": {}, "claim_rules": 2}
    with connect(path) as connection:
        connection.execute("PRAGMA synchronous = off")
        connection.execute(
            "INSERT INTO rota_workers VALUES (:id, :at, :at, :about)",
            {"id": worker_id, "at": round(seen_at * 1_000_000), "about": json.dumps(about)},
        )

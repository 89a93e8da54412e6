"""WAL checkpoints."""

import os
import shutil
import sqlite3
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.engines.sqlite import wal
from rota.engines.sqlite.file import wal_size
from support.scripts import run_python
from support.sqlite import OpenStore, connect


def churn(store: rota.Store, path: Path, rounds: int) -> int:
    """Write about 300 kB per round, and return the WAL's peak size."""
    queue, peak = store.queue(), 0
    for _ in range(rounds):
        queue.cancel(queue.enqueue("x" * 300_000))
        peak = max(peak, wal_size(str(path)))
    return peak


@pytest.mark.parametrize("processes", [1, 2])
def test_the_wal_stays_bounded(open_store: OpenStore, path: Path, processes: int) -> None:
    stores = [open_store() for _ in range(processes)]

    peak = max(churn(stores[turn % processes], path, 10) for turn in range(16))

    assert wal.CHECKPOINT_BYTES < peak < 2 * wal.TRUNCATE_BYTES


def test_a_large_wal_is_truncated_after_a_long_read(store: rota.Store, path: Path) -> None:
    with connect(path) as reader:
        reader.executescript("BEGIN; SELECT count(*) FROM rota_jobs")
        assert churn(store, path, 60) > wal.TRUNCATE_BYTES

    churn(store, path, 20)

    assert wal_size(str(path)) < wal.TRUNCATE_BYTES


# Exits with 1 if no connection holds a read lock. See https://sqlite.org/walformat.html for the offsets. This runs in
# another process, because closing the file would drop this one's locks.
CHECK_READ_LOCKS = """
import fcntl, sys
with open(sys.argv[1], "r+b") as index:
    try:
        fcntl.lockf(index, fcntl.LOCK_EX | fcntl.LOCK_NB, 5, 123)
    except OSError:
        sys.exit(0)
sys.exit(1)
"""


def test_every_checkpoint_runs_beside_a_reader(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without one, a writer could reset the WAL as the checkpoint begins."""
    is_guarded: list[bool] = []

    class Connection(sqlite3.Connection):
        def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
            if "wal_checkpoint" in sql:
                check = subprocess.run([sys.executable, "-I", "-S", "-c", CHECK_READ_LOCKS, f"{path}-shm"], check=False)
                is_guarded.append(check.returncode == 0)
            return super().execute(sql, *parameters)

    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Connection))
    store = open_store()
    store.queue().enqueue_many(["x" * 1_000_000] * 17)
    churn(store, path, 20)
    app = rota.App(store)
    app.task(name="nothing", queue="idle")(lambda: None)
    app.run(burst=True)

    assert len(is_guarded) >= 4  # Two attempts to truncate, one for the size, and a worker's report.
    assert all(is_guarded)


WRITER = """
import os, sys, rota
with rota.open(f"sqlite:///{sys.argv[1]}", durability="normal", busy_timeout=60) as store:
    queue, peak = store.queue(), 0
    for _ in range(2000):
        queue.cancel(queue.enqueue("x" * 30_000))
        peak = max(peak, os.path.getsize(f"{sys.argv[1]}-wal"))
print(peak)
"""


@pytest.mark.long
def test_the_wal_stays_bounded_beside_three_busy_writers(store: rota.Store, path: Path) -> None:
    """Together they write about 600 MB."""
    with ThreadPoolExecutor() as threads:
        peaks = threads.map(lambda _: int(run_python(path.parent, "-c", WRITER, str(path))), range(3))

        assert max(peaks) < 16 * wal.TRUNCATE_BYTES
    assert store.diagnostics()["quick_check"] == ["ok"]


def test_side_files_follow_the_database_permissions(open_store: OpenStore, path: Path) -> None:
    open_store().close()
    path.chmod(0o660)

    churn(open_store(), path, 30)

    assert {stat.S_IMODE(entry.stat().st_mode) for entry in path.parent.iterdir()} == {0o660}


def test_the_last_store_to_close_removes_the_wal(open_store: OpenStore, path: Path) -> None:
    first, second = open_store(), open_store()

    first.close()
    assert os.path.exists(f"{path}-wal")
    second.close()
    assert not os.path.exists(f"{path}-wal")


def test_a_copy_beside_an_idle_worker_has_the_applications_rows(path: Path) -> None:
    with rota.open(f"sqlite:///{path}") as store:
        with connect(path) as site:
            site.executescript("CREATE TABLE orders (id); INSERT INTO orders VALUES (1)")
        app = rota.App(store)
        app.task(name="nothing")(lambda: None)

        app.run(burst=True)  # The store stays open, and with it the WAL.

        subprocess.run(["cp", path, f"{path}.copy"], check=True)
        with connect(Path(f"{path}.copy")) as copy:
            assert copy.execute("SELECT id FROM orders").fetchall() == [(1,)]


def test_closing_a_store_whose_directory_is_gone_is_quiet(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (folder := tmp_path / "data").mkdir()
    with rota.open(f"sqlite:///{folder}/rota.db"):
        shutil.rmtree(folder)

    assert caplog.messages == []

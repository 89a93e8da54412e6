"""WAL checkpoints."""

import fcntl
import os
import shutil
import stat
import subprocess
from pathlib import Path

import pytest

import rota
from rota.engines.sqlite import wal
from support.sqlite import OpenStore, connect


def churn(store: rota.Store, path: Path, rounds: int) -> int:
    """Write about 300 kB per round, and return the WAL's peak size."""
    queue, peak = store.queue(), 0
    for _ in range(rounds):
        queue.cancel(queue.enqueue("x" * 300_000))
        peak = max(peak, wal.wal_size(str(path)))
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

    assert wal.wal_size(str(path)) < wal.TRUNCATE_BYTES


def test_only_one_process_checkpoints_at_a_time(store: rota.Store, path: Path) -> None:
    size = path.stat().st_size
    with open(f"{path}-lock", "ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        churn(store, path, 30)
        assert path.stat().st_size == size

    churn(store, path, 10)
    assert path.stat().st_size > size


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


def test_a_lock_file_that_cannot_be_opened_is_reported_once(
    open_store: OpenStore, path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    lock = Path(f"{path}-lock")
    lock.mkdir()  # Permissions would not stop root.
    store = open_store()
    churn(store, path, 30)
    open_store().close()

    (message,) = caplog.messages
    assert str(lock) in message
    size = path.stat().st_size
    lock.rmdir()
    churn(store, path, 10)
    assert path.stat().st_size > size


def test_closing_a_store_whose_directory_is_gone_is_quiet(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (folder := tmp_path / "data").mkdir()
    with rota.open(f"sqlite:///{folder}/rota.db"):
        shutil.rmtree(folder)

    assert caplog.messages == []

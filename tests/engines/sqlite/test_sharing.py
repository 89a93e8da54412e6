"""What Rota does to an application whose file it shares."""

import builtins
import io
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.engines.sqlite.read_lock import MAX_SPARE
from support.scripts import run_python
from support.sqlite import OpenStore, connect

HAS_OFD_LOCKS = sys.platform == "linux"
SHOP = """
CREATE TABLE customers (id INTEGER PRIMARY KEY);
CREATE TABLE addresses (customer REFERENCES customers ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
INSERT INTO customers VALUES (1);
INSERT INTO addresses VALUES (1);
"""


@pytest.fixture
def shop(path: Path) -> None:
    with connect(path) as connection:
        connection.executescript(SHOP)


def pretend_mounted(monkeypatch: pytest.MonkeyPatch, mount_point: Path) -> None:
    """Mounting needs privileges, so this replaces the kernel's list with one line in its format."""
    escaped = os.fsencode(mount_point).replace(b" ", rb"\040")
    line, real_open = b"36 35 98:0 /srv/shop " + escaped + b" rw,noatime master:1 - ext4 /dev/root rw\n", open

    def fake_open(file: Any, *args: Any, **kwargs: Any) -> Any:
        return io.BytesIO(line) if file == "/proc/self/mountinfo" else real_open(file, *args, **kwargs)

    monkeypatch.setattr(builtins, "open", fake_open)


def test_a_mounted_file_is_refused_and_a_mounted_directory_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (folder := tmp_path / "my shop").mkdir()
    (file := folder / "site.db").touch()
    (link := tmp_path / "link.db").symlink_to(file)

    pretend_mounted(monkeypatch, file)
    for name in (file, link):
        with pytest.raises(rota.EngineUnavailable, match=r"my shop/site\.db is mounted .* mount that directory"):
            rota.open(f"sqlite:///{name}")
    assert (list(folder.iterdir()), file.read_bytes()) == ([file], b"")

    pretend_mounted(monkeypatch, folder)
    for name in (file, link):
        rota.open(f"sqlite:///{name}").close()


@pytest.mark.usefixtures("shop")
def test_switching_the_applications_file_to_wal_is_logged_once(
    open_store: OpenStore, path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(2):
        open_store().close()

    (message,) = caplog.messages
    assert f"switched {path} to WAL" in message
    assert "back it up with VACUUM INTO" in message


def test_switching_rotas_own_file_is_not_logged(
    open_store: OpenStore, path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    open_store().close()
    with connect(path) as connection:
        connection.execute("PRAGMA journal_mode = DELETE")
    open_store().close()

    assert caplog.messages == []


@pytest.mark.usefixtures("shop")
def test_a_transaction_enforces_foreign_keys(store: rota.Store, queue: Any) -> None:
    with store.transaction() as tx:
        tx.connection.execute("DELETE FROM customers")
        assert tx.connection.execute("SELECT * FROM addresses").fetchall() == []

    ids = []

    def add_orphan() -> None:
        with store.transaction() as tx:
            tx.connection.execute("INSERT INTO addresses VALUES (2)")
            ids.append(queue.enqueue("rolled back", tx=tx))

    with pytest.raises(rota.TransactionAborted, match=r"FOREIGN KEY.*correct the rows"):
        add_orphan()
    assert queue.enqueue("next") > ids[0]
    assert [job.payload for job in queue.jobs()] == ["next"]


def query_in_another_process(path: Path, query: str) -> str:
    program = (
        f"import sqlite3; db = sqlite3.connect({str(path)!r}); print(db.execute({query!r}).fetchall()); db.close()"
    )
    return run_python(path.parent, "-c", program).strip()


def fork_and_close(store: rota.Store) -> None:
    if not (pid := os.fork()):
        try:
            store.queues()
            store.close()
        finally:
            os._exit(0)
    os.waitpid(pid, 0)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("before", ["nothing", "fork", "another store"])
def test_commits_survive_a_copy_in_the_same_process(open_store: OpenStore, path: Path, before: str) -> None:
    """The copy drops SQLite's lock, so the next process to close the file would delete the WAL."""
    store = open_store()
    if before == "fork":
        fork_and_close(store)
    elif before == "another store":
        open_store().close()
    store.queue("mail").enqueue("before")
    if HAS_OFD_LOCKS:
        shutil.copy(path, f"{path}.copy")
    else:
        subprocess.run(["cp", path, f"{path}.copy"], check=True)
    count = "SELECT count(*) FROM rota_jobs"
    assert query_in_another_process(path, count) == "[(1,)]"

    store.queue("mail").enqueue("after")

    assert query_in_another_process(path, count) == "[(2,)]"


def test_closing_a_store_keeps_the_applications_lock(open_store: OpenStore, path: Path) -> None:
    open_store().close()
    with connect(path) as site:
        site.execute("CREATE TABLE orders (id)")
        open_store().close()
        query_in_another_process(path, "SELECT * FROM orders")

        assert Path(f"{path}-wal").exists()


DESCRIPTORS = """
import threading, psutil, rota

def visit(name):
    with rota.open(f"sqlite:///{name}.db", durability="normal") as store:
        store.queues()
    return sum(file.path.endswith(".db") for file in psutil.Process().open_files())

with rota.open("sqlite:///shared.db"):
    assert len({visit("shared") for _ in range(5)}) == 1
print(visit("alone"))
threading.Thread(target=threading.Event().wait, daemon=True).start()
print(max(visit(number) for number in range(20)))
"""


def test_closed_stores_keep_few_descriptors_and_only_beside_other_threads(tmp_path: Path) -> None:
    assert run_python(tmp_path, "-c", DESCRIPTORS).split() == ["0", str(MAX_SPARE if HAS_OFD_LOCKS else 0)]

"""Creating and opening the database file, and what happens when it is replaced."""

import errno
import os
import shutil
import sqlite3
import stat
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.checkpoints import save_checkpoint
from support.sqlite import OpenStore, connect, count_jobs_externally


def test_files_are_private_to_their_owner(open_store: OpenStore, tmp_path: Path) -> None:
    umask = os.umask(0)
    try:
        open_store().close()
        open_store().queue().enqueue("job")
    finally:
        os.umask(umask)

    modes = {entry.name: stat.S_IMODE(entry.stat().st_mode) for entry in tmp_path.iterdir()}
    assert modes == dict.fromkeys(("rota.db", "rota.db-wal", "rota.db-shm"), 0o600)


@pytest.mark.parametrize("name", [os.fsdecode(b"caf\xe9.db"), "my jobs#1.db"], ids=["latin-1", "punctuation"])
def test_unusual_file_names_work(tmp_path: Path, name: str) -> None:
    with rota.open(f"sqlite:///{tmp_path}/{name}") as store:
        store.queue().enqueue("job")

    assert name in os.listdir(tmp_path)


@pytest.mark.parametrize("scheme", ["sqlite", "sqlite+aiosqlite", "sqlite+pysqlite"])
def test_sqlalchemy_urls_are_accepted(queue: Any, path: Path, scheme: str) -> None:
    with rota.open(f"{scheme}:///{path}?timeout=20&check_same_thread=false") as store:
        store.queue("mail").enqueue("job")

    assert queue.stats().pending == 1


@pytest.mark.parametrize("durability", ["full", "normal"])
def test_durability_sets_the_sync_mode(open_store: OpenStore, durability: str) -> None:
    diagnostics = open_store(durability=durability).diagnostics()

    assert diagnostics["synchronous"] == durability
    assert diagnostics["fullfsync"] is (durability == "full")


def test_create_false_creates_no_file(open_store: OpenStore, tmp_path: Path) -> None:
    with pytest.raises(rota.EngineUnavailable, match="does not exist"):
        open_store(create=False)
    assert list(tmp_path.iterdir()) == []

    open_store().queue().enqueue("first")
    assert open_store(create=False).queue().stats().pending == 1


def test_create_false_leaves_an_unrelated_database_unchanged(open_store: OpenStore, path: Path) -> None:
    with connect(path) as connection:
        connection.execute("CREATE TABLE customers (id INTEGER)")
    before = path.read_bytes()

    with pytest.raises(rota.EngineUnavailable, match="no Rota tables"):
        open_store(create=False)
    assert path.read_bytes() == before

    open_store().queue().enqueue("first")
    assert open_store(create=False).queue().stats().pending == 1


def test_a_text_file_is_refused(open_store: OpenStore, path: Path) -> None:
    path.write_text("some text " * 200)
    with pytest.raises(rota.EngineUnavailable, match="not a database"):
        open_store()


def test_a_directory_is_refused(open_store: OpenStore, path: Path) -> None:
    path.mkdir()
    with pytest.raises(rota.EngineUnavailable, match="is a directory"):
        open_store()


def test_an_old_sqlite_is_refused(open_store: OpenStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 34, 1))
    with pytest.raises(rota.EngineUnavailable, match=r"3\.35\.0"):
        open_store()


def delete_wal(path: Path) -> None:
    os.unlink(f"{path}-wal")
    os.unlink(f"{path}-shm")


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_deleted_file_is_detected(open_store: OpenStore, path: Path, is_replaced: bool) -> None:
    store = open_store(durability="full")
    queue = store.queue()
    queue.enqueue("old")
    path.unlink()
    delete_wal(path)
    if is_replaced:
        open_store().queue().enqueue("new")

    for operation in (partial(queue.enqueue, "lost"), queue.stats, queue.claim_one):
        with pytest.raises(rota.EngineUnavailable, match="deleted or replaced"):
            operation()
    store.close()

    assert os.path.exists(f"{path}-wal") is os.path.exists(f"{path}-shm") is is_replaced
    assert [job.payload for job in open_store().queue().jobs()] == ["new"] * is_replaced


def test_a_deleted_wal_is_detected_and_loses_nothing(open_store: OpenStore, path: Path) -> None:
    store = open_store(durability="full")
    store.queue().enqueue("job")
    delete_wal(path)

    with pytest.raises(rota.EngineUnavailable, match="WAL was deleted"):
        store.queue().enqueue("lost")
    store.close()

    assert count_jobs_externally(path) == 1


def test_a_backup_copied_over_an_open_file_stays_intact(open_store: OpenStore, path: Path) -> None:
    store = open_store(durability="full")
    store.queue().enqueue_many(range(100))
    with connect(path) as source, connect(path.with_name("backup.db")) as backup:
        source.backup(backup)
    store.queue().enqueue_many(["x" * 100_000] * 10)
    delete_wal(path)
    shutil.copyfile(path.with_name("backup.db"), path)

    with pytest.raises(rota.EngineUnavailable, match="deleted or replaced"):
        store.queue().enqueue("lost")
    store.close()

    assert count_jobs_externally(path) == 100


def test_a_claim_from_before_a_restore_settles_nothing(queue: Any, path: Path, clock: ManualClock) -> None:
    """Contract: C10."""
    with connect(path) as source, connect(path.with_name("backup.db")) as backup:
        source.backup(backup)
        queue.enqueue("old")
        stale = queue.claim_one("worker")
        backup.backup(source)
    clock.advance(1)
    queue.enqueue("new")
    current = queue.claim_one("worker")
    assert (stale.id, stale.claim.token) == (current.id, current.claim.token)

    assert [stale.heartbeat(), stale.retry(), stale.ack()] == [False] * 3
    assert not save_checkpoint(queue.context.engine, stale.claim, "step:a", "1")
    assert current.ack()


@pytest.mark.parametrize("suffix", ["", "-wal"])
@pytest.mark.parametrize(
    ("error", "raised", "message"),
    [
        (TimeoutError("from a signal handler"), TimeoutError, "from a signal handler"),
        (OSError(errno.EIO, "Input/output error"), rota.EngineUnavailable, "Input/output error"),
    ],
)
def test_failed_file_check_is_not_mistaken_for_a_replaced_file(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, suffix: str, error: OSError, raised: Any, message: str
) -> None:
    queue, real_stat = open_store(durability="full").queue(), os.stat

    def failing_stat(path: Any, **options: Any) -> os.stat_result:
        if str(path).endswith(f"rota.db{suffix}"):
            raise error
        return real_stat(path, **options)

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", failing_stat)
        with pytest.raises(raised, match=message) as caught:
            queue.enqueue("refused")

    assert not getattr(caught.value, "permanent", False)
    assert queue.enqueue("accepted")

"""A file that is restored between reserving an ID and storing its job. Contract: C10."""

import shutil
from pathlib import Path

import rota
from support.reserved_ids import ids_of, reserve, store_reserved


def test_an_id_that_is_newer_than_the_file_is_not_issued_again(tmp_path: Path) -> None:
    rota.open(f"sqlite:///{tmp_path}/original.db").close()
    shutil.copy(tmp_path / "original.db", tmp_path / "backup.db")
    with rota.open(f"sqlite:///{tmp_path}/original.db") as store:
        jobs = reserve(store.queue("mail"), "a", "b")

    with rota.open(f"sqlite:///{tmp_path}/backup.db") as store:
        assert store_reserved(store.queue("mail"), *jobs) == ids_of(jobs)
        assert store.queue("mail").enqueue("c") > jobs[-1].reserved_id

"""The last release meets the jobs of DAGs, reruns, backfills and quotas, and long streams. See `new_jobs.py`."""

import shutil
from pathlib import Path

import pytest

import rota

from .fleet import NEW, OLD, Fleet


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_the_last_release_runs_and_shows_them(fleet: Fleet) -> None:
    shutil.copy(Path(__file__).with_name("new_jobs.py"), fleet.folder)
    with rota.open(fleet.url, migrate=True) as store:
        fleet.run(NEW, "new_jobs.py", "start")
        fleet.run(OLD, "new_jobs.py", "work", "read")
        fleet.run(NEW, "new_jobs.py", "finish")

        assert {job.name: job.state for job in store.queue("parents").jobs()} == {
            "pipeline": "done",
            "spender": "pending",
        }
        assert [job.state for job in store.queue("metered").jobs()] == ["done"]
        store.queue("metered").enqueue("held up by the debt")
        assert store.queue("metered").claim_one() is None
    assert sorted(f"{task} {effect}" for version, task, effect in fleet.events() if version == OLD) == [
        "article draft",
        "node a",
        "report backfilled",
        "talk 4",
        "talk cut",
    ]

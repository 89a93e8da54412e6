"""Processes enqueue, claim and settle in one file, and some of them are killed."""

from __future__ import annotations

import json
import random
import time
from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from engines.sqlite.storm import Role, Run, enqueue, take_part, work
from rota.engines.sqlite import SqliteEngine
from support.forks import Fork

WORKERS, KILLED = 4, 5


class Storm:
    """The processes and their logs."""

    def __init__(self, path: str, folder: Path, options: dict[str, Any], seed: str) -> None:
        self.path, self.folder, self.options, self.seed = path, folder, options, seed
        self.started = 0

    def start(self, role: Role) -> Fork:
        self.started += 1
        log = self.folder / f"{self.started}.log"
        return Fork(take_part, role, self.path, f"{self.seed} {self.started}", log, self.options)

    def run(self) -> None:
        rng = random.Random(self.seed)
        publishers = [self.start(enqueue) for _ in range(2)]
        workers = [self.start(work) for _ in range(WORKERS)]
        for _ in range(KILLED):
            time.sleep(rng.uniform(0.1, 0.5))
            workers.pop(0).kill()
            workers.append(self.start(work))
        for process in (*publishers, *workers):
            process.finish()

    def logged(self, name: str) -> list[Any]:
        lines = [
            line for log in self.folder.glob("*.log") for line in log.read_text().splitlines() if line.endswith("}")
        ]
        return [value for line in lines for value in json.loads(line).get(name, ())]


@pytest.mark.parametrize(
    "options", [{"ordered": True}, {"max_running_per_group": 3}, {}], ids=["ordered", "limit", "no limit"]
)
def test_no_job_is_lost_doubled_or_out_of_its_limit(
    engine: SqliteEngine, tmp_path: Path, options: dict[str, Any], seed: str
) -> None:
    """Q13, L3, L5, L11"""
    storm = Storm(engine.file.path, tmp_path, options, seed)
    storm.run()
    runs = sorted([Run(*run) for run in storm.logged("runs")], key=lambda run: run.began)
    by_job, by_group = defaultdict(list), defaultdict(list)
    for run in runs:
        by_job[run.job].append(run)
        by_group[run.group].append(run)

    # A process that was killed may have settled a job without logging it.
    assert set(storm.logged("enqueued")) <= set(storm.logged("claimed"))
    for one in by_job.values():
        assert [run.outcome for run in one].count("ack") <= 1
        assert all(earlier.ended <= later.began for earlier, later in pairwise(one))
    for one in by_group.values():
        limit = 1 if "ordered" in options else options.get("max_running_per_group", len(one))
        most = max(sum(other.began <= run.began < other.ended for other in one) for run in one)
        # Without a limit, more than one job of a group must run, or this test could not fail.
        assert most > 1 if not options else most <= limit
        if "ordered" in options:
            assert [run.job for run in one] == sorted(run.job for run in one)
    assert len(by_job) > 400
    assert engine.diagnostics()["quick_check"] == ["ok"]

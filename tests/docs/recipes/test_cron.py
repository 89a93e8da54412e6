"""The recipes in the guide to cron."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import rota
from rota.testing import ManualClock

from .helpers import HOUR


def test_workers_that_start_together_run_a_start_up_job_once(tmp_path: Path) -> None:
    runs = []

    def start_worker() -> None:
        app = rota.App(store)
        refresh = app.task(name="refresh", queue="reports")(lambda: runs.append("refresh"))
        app.schedule(HOUR, refresh.item())

        @app.resource
        def refresh_at_start_up() -> Iterator[None]:
            refresh.using(unique_key="refresh:start-up", unique_for=60).enqueue()
            yield

        app.drain()

    with rota.open(f"sqlite:///{tmp_path}/jobs.db", clock=(clock := ManualClock())) as store:
        for seconds, expected_runs in [(0, 1), (1, 1), (60, 2)]:
            clock.advance(seconds)
            start_worker()
            assert len(runs) == expected_runs

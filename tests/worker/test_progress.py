"""What tasks report about their progress. Contract: Q16."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

import rota
from rota.worker import plan
from support.wait import FOREVER, PATIENCE

from .in_processes import act, app
from .running import Running, counts, until


def test_progress_is_stored_while_the_job_runs(
    store: rota.Store, running: Callable[..., Running], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A renewal comes earlier than the claim needs it."""
    monkeypatch.setattr(plan, "_RENEWAL", FOREVER)
    own, was_seen = rota.App(store), threading.Event()

    @own.task
    def count() -> int:
        for page in range(1, 51):
            rota.current_job().progress(page / 100, f"page {page} of 100")
        assert was_seen.wait(PATIENCE)
        rota.current_job().progress(1)
        return 100

    result = count.enqueue()
    running(own)
    records = result.watch()
    assert next(record for record in records if record.progress == (0.5, "page 50 of 100")).state == "processing"
    was_seen.set()
    *_, last = records
    assert (last.result, last.progress) == (100, (1.0, ""))


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_progress_of_a_task_in_another_process(store: rota.Store, running: Callable[..., Running]) -> None:
    app.bind(store)
    result = act.enqueue("progress", [0.5, "half"])
    running(app)
    until(lambda: counts(app) == {"acked": 1})
    assert result.record().progress == (0.5, "half")  # type: ignore[union-attr]

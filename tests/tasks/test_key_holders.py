"""A key that is a bare ID belongs to one task, under any of its names. Contract: Q15, S6."""

from __future__ import annotations

from typing import Any

import pytest

import rota


def test_a_renamed_task_deduplicates_under_both_names(app: rota.App, jobs: Any) -> None:
    bill = app.task(lambda: None, name="invoice", aliases=["bill"])
    welcome = app.task(lambda: None, name="welcome")
    jobs.store.queue("default").enqueue({}, name="bill", unique_key="1")
    bill.using(unique_key="2").enqueue()

    assert not bill.using(unique_key="1").enqueue().new
    assert not app.by_name("bill").using(unique_key="2").enqueue().new
    with pytest.raises(rota.DuplicateJob, match="another task"):
        app.enqueue_many([welcome.item(), welcome.using(unique_key="1").item()])
    assert len(jobs.enqueued()) == 2


def test_a_schedule_skips_a_run_whose_key_another_task_holds(
    app: rota.App, jobs: Any, caplog: pytest.LogCaptureFixture
) -> None:
    runs = list[float]()
    invoice = app.task(lambda: None, name="invoice")
    report = app.task(lambda: runs.append(jobs.clock.now() - start), name="report")
    start = jobs.clock.now()
    jobs.store.schedules.put("report", 60, report.using(unique_key="42").item())
    invoice.using(unique_key="42", unique_for=90).enqueue()

    with pytest.raises(rota.DuplicateJob):
        jobs.store.schedules.run_now("report")
    for seconds in (60, 40, 20):
        jobs.clock.advance(seconds)
        app.drain()

    assert runs == [120]
    assert caplog.text.count("belongs to another task") == 1

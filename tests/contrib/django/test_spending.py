"""`job.spend` in a Django task. Contract: R6."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from pathlib import Path

import pytest

from support.wait import FOREVER
from support.workers import WorkerThread
from tasks.spending_app import RATE, take_notes, wait_for_refusal_or_charge

from .project import Project


@pytest.mark.parametrize("name", ["recipe", "arecipe"])
def test_a_first_call_beyond_half_of_the_timeout_is_released_without_a_charge(
    make: Callable[..., Project], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    site = make(timeout=FOREVER, store={"clock": None})
    site.store.set_limit("tokens", rate=RATE)
    site.app.queue("default", limits=["tokens"])
    getattr(import_module("contrib.django.spending_jobs"), name).enqueue()
    worker = WorkerThread(site.app)
    try:
        assert wait_for_refusal_or_charge(site.store) == "refused"
    finally:
        worker.stop(now=True)

    assert ([job.attempts for job in site.store.queue().jobs("pending")], take_notes()) == ([0], [])

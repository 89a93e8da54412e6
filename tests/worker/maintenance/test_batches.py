"""When a worker checks the store's batches."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

import rota
from rota.utils.notifier import WORKERS
from rota.worker.maintenance.batches import BatchMaintainer
from rota.worker.service import CallbackWaiter


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_only_the_first_batch_wakes_other_queues_workers(store: rota.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Later batches are covered by the regular checks, and none is a reason to read the schedules."""
    maintainer, notifier = BatchMaintainer(store.session), store.session.notifier
    monkeypatch.setattr(maintainer, "wake", check_batches := Mock())
    notifier.add(CallbackWaiter(maintainer.address, maintainer.on_notification))
    notifier.add(CallbackWaiter(WORKERS, read_schedules := Mock()))
    wakes = []

    for _ in range(3):
        maintainer.step()
        store.queue("parts").start_batch([1], rota.JobSpec("then"))
        wakes.append(check_batches.call_count)

    assert wakes == [1, 1, 1]
    read_schedules.assert_not_called()

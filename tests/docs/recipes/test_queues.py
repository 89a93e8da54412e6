"""The recipes in the guide to queues."""

from __future__ import annotations

import pytest

import rota

from .helpers import Load


def test_paging_lists_every_job(load: Load, rota_store: rota.Store, capsys: pytest.CaptureFixture[str]) -> None:
    emails = rota_store.queue("emails")
    emails.enqueue_many(rota.JobSpec(number, delay=60) for number in range(250))
    assert len(emails.jobs("scheduled")) == 100

    load("guides/queues.md", "after=after", emails=emails)

    assert capsys.readouterr().out.split() == [str(number) for number in range(250)]

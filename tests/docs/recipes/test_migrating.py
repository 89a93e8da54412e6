"""The recipes in the migration guides."""

from __future__ import annotations

import os
from datetime import timedelta

import pytest
import rq
from redis import Redis

from .helpers import DAY, Load


def test_a_redelivered_job_is_forwarded_once(load: Load) -> None:
    recipe = load("migrating/other-queues.md", "def forward")
    with recipe.app.testing() as jobs:
        recipe.forward("a", 42)
        assert recipe.app.drain() == 1
        jobs.clock.advance(DAY)

        recipe.forward("a", 42)
        recipe.forward("b", 43)

        assert [job.payload for job in jobs.enqueued()] == [{"order": 43}]


@pytest.mark.long
def test_scheduled_and_deferred_rq_jobs_count_as_left(
    load: Load, redis_url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("REDIS_URL", redis_url)
    with Redis.from_url(redis_url) as redis:
        queue = rq.Queue("default", connection=redis)
        scheduled = queue.enqueue_in(timedelta(days=1), "shop.send_receipt", 1)
        queue.enqueue("shop.send_receipt", 2, depends_on=scheduled)
        assert queue.is_empty()

    load("migrating/rq.md", "jobs left", os=os, Redis=Redis, Queue=rq.Queue)

    assert capsys.readouterr().out == "2 jobs left\n"

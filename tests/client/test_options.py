"""Invalid arguments raise an error that names the value, before any effect. Contract: C2, C6, P4."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

import rota


@pytest.mark.parametrize(
    ("error", "message", "call"),
    [
        (ValueError, "visibility must be more than 0", lambda queue: queue.enqueue(1, visibility=0)),
        (ValueError, "max_attempts must be 1", lambda queue: queue.enqueue(1, max_attempts=0)),
        (ValueError, "backoff must be 0 seconds or more, got -1", lambda queue: queue.enqueue(1, backoff=-1)),
        (ValueError, "naive", lambda queue: queue.enqueue(1, run_at=datetime(2026, 1, 1))),
        (TypeError, "delay must be seconds .* got True", lambda queue: queue.enqueue(1, delay=True)),
        (TypeError, "priority must be an int, got None", lambda queue: queue.enqueue(1, priority=None)),
        (ValueError, "group must not be empty", lambda queue: queue.enqueue(1, group="")),
        (
            ValueError,
            "on_conflict must be one of 'return', 'replace'",
            lambda queue: queue.enqueue(1, on_conflict="skip"),
        ),
        (
            ValueError,
            "cause must not be empty",
            lambda queue: queue.purge("dead", where=rota.DeadLetterFilter(cause="")),
        ),
        (ValueError, "state must be one of", lambda queue: queue.purge("retrying")),
        (TypeError, "must be a list of payloads", lambda queue: queue.enqueue_many("text")),
        (ValueError, "worker_id must not be empty", lambda queue: queue.claim_one("")),
        (ValueError, "wait must be 0 seconds or more, got -1", lambda queue: queue.claim_one(wait=-1)),
        (TypeError, "n must be an int, got 1.5", lambda queue: queue.claim_batch("worker", 1.5)),
        (TypeError, "job must be a claimed job.* got 1", lambda queue: queue.heartbeat_batch([1])),
        (TypeError, "job IDs, got 5: write \\[5\\]", lambda queue: queue.redrive(5)),
        (ValueError, "position must be one of", lambda queue: queue.redrive([5], position="head")),
        (ValueError, "state must be one of 'pending'", lambda queue: queue.jobs("sleeping")),
        (TypeError, "either a job ID or group=", lambda queue: queue.explain()),
        (TypeError, "id must be an int, got '5'", lambda queue: queue.cancel("5")),
    ],
)
def test_invalid_argument_is_rejected(queue: Any, error: type[Exception], message: str, call: Any) -> None:
    with pytest.raises(error, match=message):
        call(queue)

    assert queue.jobs() == []


@pytest.mark.parametrize(
    ("error", "message", "options"),
    [
        (ValueError, "max_running_per_group must be 1 or more|1 to", {"max_running_per_group": 0}),
        (ValueError, "one at a time", {"ordered": True, "max_running_per_group": 2}),
        (TypeError, "ordered must be True or False, got 'yes'", {"ordered": "yes"}),
        (ValueError, "on_dead must be one of 'continue', 'pause', got 'stop'", {"on_dead": "stop"}),
        (TypeError, "codec must be an object with encode", {"codec": "json"}),
        (ValueError, "keep_done must be 0 seconds or more", {"keep_done": -1}),
    ],
)
def test_invalid_queue_option_is_rejected(store: Any, error: type[Exception], message: str, options: Any) -> None:
    with pytest.raises(error, match=message):
        store.queue("mail", **options)


def test_unknown_queue_option_is_rejected(store: Any) -> None:
    with pytest.raises(TypeError, match="unknown queue option 'speed'"):
        store.configure("mail", speed=1)


def test_out_of_range_id_matches_no_job(queue: Any) -> None:
    assert queue.get_job(2**70) is None
    assert not queue.cancel(-5)
    assert queue.redrive([2**70]).ids == []

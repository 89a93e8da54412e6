"""Arguments that are valid in form but cannot be what was meant, and their valid neighbours."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import rota
from rota import DeadLetterFilter
from rota.testing import ManualClock


@pytest.mark.parametrize(
    "name", ["jobs.db # production", "jobs.db\t#", 'jobs.db"', "'jobs.db", "jobs.db\u200b", "a\rb"]
)
def test_leftovers_of_an_env_file_create_no_file(tmp_path: Path, name: str) -> None:
    """Contract: C6."""
    url = f"sqlite:///{tmp_path}/{name}"
    with pytest.raises(rota.EngineUnavailable, match="create an empty file") as refusal:
        rota.open(url)
    assert refusal.value.permanent
    assert not list(tmp_path.iterdir())

    (tmp_path / name).touch()
    with rota.open(url) as store:
        assert store.queue("mail").enqueue("hello")


@pytest.mark.parametrize("name", ["o'brien/my jobs.db", "o'brien.db", "c#.db", "jobs 'old'", "a #1/úlohy.db"])
def test_unusual_file_names_are_created(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(exist_ok=True)
    rota.open(f"sqlite:///{tmp_path}/{name}").close()

    assert (tmp_path / name).exists()


def queue_with_a_dead_letter(store: Any) -> Any:
    queue = store.queue("mail")
    queue.enqueue("hello")
    queue.claim_one().fail("no")
    return queue


@pytest.mark.parametrize("seconds", [0.5, 3600, 99_999_999])
def test_a_duration_is_not_a_time(open_store: Callable[..., Any], seconds: float) -> None:
    """Contract: C6."""
    queue = queue_with_a_dead_letter(open_store(url="memory://", clock=ManualClock(2e9)))

    for where in DeadLetterFilter(since=seconds), DeadLetterFilter(until=seconds):
        for method in queue.dead_letters, queue.failures, queue.redrive:
            with pytest.raises(ValueError, match="not a duration"):
                method(where=where)
        with pytest.raises(ValueError, match="not a duration"):
            queue.purge("dead", where=where)
    with pytest.raises(ValueError, match="not a duration"):
        queue.pause(until=seconds)
    assert (queue.stats().dead, queue.stats().paused) == (1, False)


@pytest.mark.parametrize(
    ("now", "since"), [(2e9, 0), (2e9, 1e8), (2e9, datetime(1971, 1, 1, tzinfo=UTC)), (5000, 3600)]
)
def test_early_times_are_accepted(open_store: Callable[..., Any], now: float, since: Any) -> None:
    queue = queue_with_a_dead_letter(open_store(url="memory://", clock=ManualClock(now)))

    assert len(queue.dead_letters(DeadLetterFilter(since=since))) == 1
    assert queue.pause(until=now + 60)

"""Exceptions can cross process boundaries."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Callable
from typing import Any

import pytest

import rota


def raised(function: Callable[..., Any], *args: Any, **options: Any) -> BaseException:
    """Return the exception that a call raises."""
    with pytest.raises(rota.RotaError) as caught:
        function(*args, **options)
    return caught.value


def test_errors_survive_pickling_and_copying() -> None:
    with rota.open("memory://") as store:
        queue = store.queue("q", max_attempts=1)
        id = queue.enqueue(1, unique_key="k", unique_for=60)
        errors = [
            raised(queue.enqueue, 1, unique_key="k", on_conflict="raise"),
            raised(queue.enqueue, {1}),
            rota.EngineUnavailable("gone", permanent=True),
            rota.Retry(delay=3, reason="busy", pause="queue"),
            rota.Retry(),
            rota.Fail(),
            rota.Snooze(3, pause="group"),
        ]
        job = queue.claim_one()
        assert job is not None
        assert job.fail("no address")
        errors.append(raised(queue.result, id))
    errors[0].add_note("a note")
    for error in errors:
        for copied in (pickle.loads(pickle.dumps(error)), copy.copy(error)):
            assert type(copied) is type(error)
            assert (copied.args, str(copied)) == (error.args, str(error))
            assert repr(vars(copied)) == repr(vars(error))

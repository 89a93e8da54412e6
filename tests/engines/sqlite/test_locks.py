"""Each lock prevents a fault: without it, the same calls go wrong."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest

from engines.sqlite.jobs import JOB
from rota.core.models import Claim
from rota.engines.sqlite import SqliteEngine
from rota.engines.sqlite.connection import Writer
from rota.errors import EngineBusy


def claim_during_claim(opening: Callable[..., SqliteEngine]) -> tuple[list[Claim], list[Claim]]:
    """Let another process claim when a claim has found its job, but has not changed it yet."""
    engine, other = opening(), opening(busy_timeout=0.01).queue("queue", {})
    queue = engine.queue("queue", {})
    queue.enqueue_many([JOB, JOB])
    others: list[Claim] = []

    def look(statement: str) -> None:
        if statement.startswith("UPDATE rota_counter"):
            with suppress(EngineBusy):
                others.extend(other.claim("other", 1, None, None))

    assert engine.writer._cursor is not None
    engine.writer._cursor.connection.set_trace_callback(look)
    return queue.claim("worker", 1, None, None), others


def test_another_process_cannot_claim_in_the_middle_of_a_claim(opening: Callable[..., SqliteEngine]) -> None:
    """L10, Q13"""
    claims, others = claim_during_claim(opening)

    assert (len(claims), others) == (1, [])


def test_without_the_lock_of_the_file_a_claim_fails(
    opening: Callable[..., SqliteEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Writer, "begin", lambda writer: writer._begin("BEGIN"))

    with pytest.raises(EngineBusy):
        claim_during_claim(opening)

"""Signals cannot use up the room that a workflow's steps need. Contract: F7, F9."""

from __future__ import annotations

import pytest

import rota


def test_a_signal_that_does_not_fit_is_refused_and_the_workflow_finishes() -> None:
    app, closed, page = rota.App(), rota.Signal("closed", bool), "x" * 1_000_000

    @app.task
    def collect() -> int:
        job = rota.current_job()
        job.receive(closed, timeout=600)
        return len(job.step("copy", str, page))

    with app.testing():
        result = collect.enqueue()
        app.drain()
        assert all(result.send(rota.Signal(f"page {number}", str), page) for number in range(16))

        with pytest.raises(rota.errors.PayloadTooLarge, match=r"signal 'page 16'.* 16 MiB"):
            result.send(rota.Signal("page 16", str), page)

        assert not result.send(rota.Signal("page 0", str), page)
        assert result.send(rota.Signal("page 16", str), "x" * 776_000)
        assert result.send(closed, True)
        app.drain()
        assert result.get(wait=0) == len(page)

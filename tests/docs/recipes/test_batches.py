"""The recipes in the guide to batches."""

from __future__ import annotations

import pytest

from .helpers import DAY, Load


def test_a_late_callback_still_has_its_batch(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    load("guides/batches.md", "# shop.py")
    shop = load("guides/batches.md", "def report", until="^rows =")
    with shop.app.testing() as jobs:
        shop.app.start_batch([shop.import_row.item("tea")], then=shop.report.using(delay=8 * DAY).item())
        shop.app.drain()
        jobs.clock.advance(8 * DAY)
        jobs.store.queue().sweep_expired()

        assert shop.app.drain() == 1

    assert "0 of 1 failed" in capsys.readouterr().out


def test_redriving_completes_a_batch_with_more_than_a_page_of_failures(
    load: Load, capsys: pytest.CaptureFixture[str]
) -> None:
    shop = load("guides/batches.md", "# shop.py")
    with shop.app.testing():
        shop.app.start_batch([shop.import_row.item("juice")] * 150, then=shop.send_summary.item("big.csv"))
        shop.app.drain(raises=False)

        load("guides/batches.md", ".redrive(")

    assert capsys.readouterr().out == "imported big.csv\n"

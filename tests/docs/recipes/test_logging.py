"""The recipes for monitoring."""

from __future__ import annotations

import logging

import pytest

from support.mail import BlockedMailHandler
from support.wait import until
from support.workers import WorkerThread, counts

from .helpers import Load


def test_alert_recipe_acknowledges_other_jobs_while_the_mail_handler_blocks(
    load: Load, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    mail = BlockedMailHandler()
    monkeypatch.setattr(logging.getLogger(), "handlers", [mail])
    # The recipe changes these two, so have them restored afterwards.
    monkeypatch.setattr(logging.getLogger("rota"), "handlers", [])
    monkeypatch.setattr(logging.getLogger("rota"), "propagate", True)
    shop = load("../examples/monitoring/README.md", "@app.on_dead")
    shop.app.bind("memory://")

    @shop.app.task(max_attempts=1)
    def send_receipt(order: int) -> None:
        if order > 1000:
            raise LookupError(f"there is no order {order}")

    dead = [send_receipt.enqueue(order).id for order in range(1001, 1031)]
    worker = WorkerThread(shop.app)
    try:
        until(lambda: mail.records)
        shop.app.enqueue_many([send_receipt.item(order) for order in range(200)])
        until(lambda: counts(shop.app).get("acked") == 200)
    finally:
        mail.unblock()
        worker.stop()
        shop.app.close()

    alerts = sorted((record.args[0], record.exc_info[0]) for record in mail.records)
    assert alerts == [(job_id, LookupError) for job_id in dead]
    console = capsys.readouterr().err
    assert console.count("ERROR job_dead") == 30

"""The recipes in the guide to logging."""

from __future__ import annotations

import logging
import sys

import pytest

from support.mail import BlockedMailHandler
from support.wait import until
from support.workers import WorkerThread, counts

from .helpers import Load


def test_alert_recipe_acknowledges_other_jobs_while_the_mail_handler_blocks(
    load: Load, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    shop = load("operations/logging.md", "# shop.py")
    shop.app.bind("memory://")
    mail = BlockedMailHandler()
    monkeypatch.setitem(sys.modules, "shop", shop)
    monkeypatch.setattr(logging.getLogger(), "handlers", [mail])
    # The recipe changes these two, so have them restored afterwards.
    monkeypatch.setattr(logging.getLogger("rota"), "handlers", [])
    monkeypatch.setattr(logging.getLogger("rota"), "propagate", True)
    load("operations/logging.md", "@app.on_dead")

    dead = [shop.send_receipt.enqueue(order).id for order in range(1001, 1031)]
    worker = WorkerThread(shop.app)
    try:
        until(lambda: mail.records)
        shop.app.enqueue_many([shop.send_receipt.item(order) for order in range(200)])
        until(lambda: counts(shop.app).get("acked") == 200)
    finally:
        mail.unblock()
        worker.stop()
        shop.app.close()

    alerts = sorted((record.args[0], record.exc_info[0]) for record in mail.records)
    assert alerts == [(job_id, LookupError) for job_id in dead]
    console = capsys.readouterr().err
    assert console.count("ERROR job_dead") == 30

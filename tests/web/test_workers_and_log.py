"""The workers, and what people have done."""

from __future__ import annotations

import json
from typing import Any

import rota
from rota.core.models import WorkerReport
from rota.testing import ManualClock


def test_workers_show_what_they_run(browser: Any, store: rota.Store, clock: ManualClock) -> None:
    about = {"host": "blue", "version": "1.2", "process": 7, "queues": ["mails", "<i>"], "concurrency": 5}
    running = [(17, "mails", "digest", round((clock.now() - 132) * 1_000_000))]
    for name, busy in (("lost-1", 0), ("blue-1", 3)):
        text = json.dumps(about | {"busy": busy, "running": running * bool(busy)})
        store.session.engine.monitoring.report(WorkerReport(name, text, [], []))
        clock.advance(20)
    clock.advance(10)

    page = browser.get("/workers").text

    assert "<title>1 worker, 1 lost" in page
    assert page.index("lost-1") < page.index("blue-1")
    assert 'href="/jobs/17?queue=mails"' in page
    assert "and 2 more" in page
    assert "&lt;i&gt;" in page


def test_without_workers_it_says_how_to_start_one(browser: Any) -> None:
    assert "rota run YOUR_MODULE" in browser.get("/workers").text


def test_the_log_has_the_newest_actions_first(browser: Any, store: rota.Store) -> None:
    assert "Nobody has changed anything yet" in browser.get("/log").text
    for number in range(60):
        store.log_action("ada@blue", f"rota cancel mails {number}", queue="mails", outcome="<b>done</b>", ids=[number])

    page = browser.get("/log").text

    assert page.index("mails 59") < page.index("mails 10")
    assert "mails 9<" not in page
    assert "&lt;b&gt;done&lt;/b&gt;" in page
    assert "mails 9<" in browser.get("/log?after=11").text

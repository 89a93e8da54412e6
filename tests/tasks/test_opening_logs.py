"""What an app logs while it opens its store, where a log handler may enqueue."""

from __future__ import annotations

import logging
import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.client import connect


def test_a_log_handler_can_enqueue_the_warning_of_an_opening_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.execute("CREATE TABLE orders (id)")
    app = rota.App(f"sqlite:///{tmp_path}/shop.db")

    @app.task
    def alert(message: str) -> None: ...

    class Alerts(logging.Handler):
        def handle(self, record: logging.LogRecord) -> bool:
            alert.enqueue(record.getMessage())
            return True

    monkeypatch.setattr(logging.getLogger("rota"), "handlers", [Alerts()])
    thread = threading.Thread(target=alert.enqueue, args=["first"], daemon=True)
    thread.start()
    thread.join(10)

    assert not thread.is_alive()
    warning, first = (job.payload["message"] for job in app.store.queue("default").jobs())
    assert ("WAL mode" in warning, first) == (True, "first")
    app.close()


def test_the_warnings_of_a_store_that_fails_to_open_become_notes(
    app: rota.App, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*args: Any, **options: Any) -> None:
        logging.getLogger("rota.valkey").warning("Skipping shard %d", 2)
        raise rota.EngineUnavailable("down")

    monkeypatch.setattr(connect, "open", fail)
    with pytest.raises(rota.EngineUnavailable) as caught:
        _ = app.store
    logging.getLogger("rota").warning("later")

    assert (caught.value.__notes__, caplog.messages) == (["Skipping shard 2"], ["later"])

"""A log handler whose mail server does not answer."""

from __future__ import annotations

import logging
import threading
from logging.handlers import SMTPHandler
from typing import Any


class BlockedMailHandler(SMTPHandler):
    """Keeps each error that it receives, and then waits until `unblock` is called."""

    def __init__(self) -> None:
        super().__init__("localhost", "worker@example.org", "ops@example.org", "Error")
        self.setLevel(logging.ERROR)
        self.records: list[Any] = []
        self._unblocked = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.records.append(record)
        self._unblocked.wait()

    def unblock(self) -> None:
        self._unblocked.set()

"""Holding back Rota's log records while a thread has a lock that a log handler may need."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager

# The loggers of the client and the engines. A logger's filter does not see the records of its children.
_LOGGERS = ("rota", "rota.listener", "rota.valkey")


class _Deferred(threading.local):
    records: list[logging.LogRecord] | None = None


_deferred = _Deferred()


def _hold_back(record: logging.LogRecord) -> bool:
    if _deferred.records is None:
        return True
    _deferred.records.append(record)
    return False


@contextmanager
def defer_logs() -> Iterator[None]:
    """Emit what this thread logs about a store only after the block.

    If the block raises, the messages become notes of its error instead. A handler that enqueues would otherwise repeat
    whatever has just failed, which would log again, without end.
    """
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(_hold_back)
    records: list[logging.LogRecord] = []
    outer, _deferred.records = _deferred.records, records
    try:
        yield
    except BaseException as error:
        for record in records:
            error.add_note(record.getMessage())
        raise
    finally:
        _deferred.records = outer
    for record in records:
        logging.getLogger(record.name).handle(record)

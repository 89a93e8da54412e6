"""Delivers a child process's log records to the worker's log handlers.

A child repeats any logging set-up that happens at import, but not what the worker's `main()` or the CLI did. It keeps
the handlers that it has, and relays records to those that it lacks, so that each handler sees each record once.
"""

from __future__ import annotations

import logging
import logging.handlers
import os
import traceback
from collections.abc import Callable
from typing import Any

from rota.worker.executors.messages import Log, LoggerConfig

# A child's copy of these would lose records: nobody reads its queue or buffer, and file rotation races.
_SINGLE_PROCESS_HANDLERS = (
    logging.handlers.QueueHandler,
    logging.handlers.BufferingHandler,
    logging.handlers.BaseRotatingHandler,
)


def describe_loggers() -> list[LoggerConfig]:
    """In the worker: describe every logger that has been configured."""
    return [
        LoggerConfig(logger.name, logger.level, logger.propagate, [repr(handler) for handler in logger.handlers])
        for logger in (logging.root, *logging.root.manager.loggerDict.values())
        if isinstance(logger, logging.Logger) and (logger.level or logger.handlers or not logger.propagate)
    ]


def deliver(message: Log) -> None:
    """In the worker: pass a relayed record to its handler."""
    record = logging.makeLogRecord(message.attributes)
    for handler in logging.getLogger(message.logger).handlers:
        if repr(handler) == message.handler and record.levelno >= handler.level:
            try:
                handler.handle(record)
            except Exception:
                handler.handleError(record)


def install(loggers: list[LoggerConfig], send: Callable[[Log], None]) -> None:
    """In the child: mirror the worker's logging configuration. Safe to call again after more set-up."""
    for config in loggers:
        logger = logging.getLogger(config.name)
        logger.setLevel(config.level)
        logger.propagate = config.propagate
        for handler in list(logger.handlers):
            if repr(handler) not in config.handlers or isinstance(handler, _SINGLE_PROCESS_HANDLERS):
                logger.removeHandler(handler)
        for missing in set(config.handlers) - set(map(repr, logger.handlers)):
            logger.addHandler(_RelayHandler(config.name, missing, send))


class _RelayHandler(logging.Handler):
    def __init__(self, logger: str, handler: str, send: Callable[[Log], None]) -> None:
        super().__init__()
        self._target = logger, handler
        self._send = send
        self._pid = os.getpid()

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if os.getpid() == self._pid:
                self._send(Log(*self._target, _attributes(record)))
            else:
                # A process that the task forked must not write to the shared pipe.
                logging.StreamHandler().emit(record)
        except Exception:
            self.handleError(record)


def _attributes(record: logging.LogRecord) -> dict[str, Any]:
    # structlog passes a dict as the message, and expects to get it back.
    message = record.msg if isinstance(record.msg, dict) else record.getMessage()
    attributes = vars(record) | {"msg": message, "args": (), "exc_info": None}
    if record.exc_info:
        attributes["exc_text"] = "".join(traceback.format_exception(*record.exc_info)).rstrip()
    return {name: _picklable(value) for name, value in attributes.items()}


def _picklable(value: Any) -> Any:
    if value is None or type(value) in (str, int, float, bool):
        return value
    if isinstance(value, dict):
        return {str(key): _picklable(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_picklable, value))
    return str(value)

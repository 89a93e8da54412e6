"""Delivers a child process's log records to the worker's log handlers.

A child repeats any logging set-up that happens at import, but not what the worker's `main()` or the CLI did. It keeps
the handlers that it has, and relays records to those that it lacks, so that each handler sees each record once.
"""

from __future__ import annotations

import io
import logging
import logging.handlers
import os
import traceback
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any, TypeGuard

from rota.worker.errors import RemoteError
from rota.worker.executors.messages import Log, LoggerConfig

# A child's copy of these would lose records: its queue or buffer is never read, and file rotation races.
_SINGLE_PROCESS_HANDLERS = (
    logging.handlers.QueueHandler,
    logging.handlers.BufferingHandler,
    logging.handlers.BaseRotatingHandler,
)


def describe_loggers() -> list[LoggerConfig]:
    """In the worker: describe every logger."""
    return [
        LoggerConfig(
            name=logger.name,
            level=logger.level,
            propagate=logger.propagate,
            disabled=logger.disabled,
            handlers=[repr(handler) for handler in logger.handlers],
            truncated_files=[handler.baseFilename for handler in logger.handlers if _truncates_file(handler)],
        )
        for logger in (logging.root, *logging.root.manager.loggerDict.values())
        if isinstance(logger, logging.Logger)
    ]


def deliver(message: Log) -> None:
    """In the worker: pass a relayed record to its handler."""
    record = logging.makeLogRecord(message.attributes)
    if record.exc_text:
        # Many formatters ignore `exc_text`.
        record.exc_info = (RemoteError, RemoteError("\n" + record.exc_text), None)
        if isinstance(record.msg, dict) and record.msg.get("exc_info"):
            record.msg["exc_info"] = record.exc_info
    for handler in logging.getLogger(message.logger).handlers:
        if repr(handler) == message.handler and record.levelno >= handler.level:
            try:
                if message.is_filtered:
                    with handler.lock or nullcontext():
                        handler.emit(record)
                else:
                    handler.handle(record)
            except Exception:
                handler.handleError(record)


def protect_files(loggers: list[LoggerConfig]) -> None:
    """In the child, before any import: keep `FileHandler(mode="w")` from erasing the worker's log."""
    paths = {path for config in loggers for path in config.truncated_files}
    initialize = logging.FileHandler.__init__

    def initialize_safely(handler: Any, filename: Any, *args: Any, **kwargs: Any) -> None:
        if os.path.abspath(filename) in paths:
            initialize(handler, filename, "w", delay=True)
            handler.setStream(io.StringIO())  # `install` replaces this handler with a relay.
        else:
            initialize(handler, filename, *args, **kwargs)

    if paths:
        logging.FileHandler.__init__ = initialize_safely  # type: ignore[method-assign, assignment]


def install(loggers: list[LoggerConfig], send: Callable[[Log], None]) -> None:
    """In the child: mirror the worker's logging configuration. Safe to call again after more set-up."""
    for config in loggers:
        logger = logging.getLogger(config.name)
        if logger.level != config.level:  # Setting a level clears the cache of every logger.
            logger.setLevel(config.level)
        logger.propagate, logger.disabled = config.propagate, config.disabled
        filters = {repr(handler): handler.filters for handler in logger.handlers}
        for handler in list(logger.handlers):
            if repr(handler) not in config.handlers or _needs_relay(handler):
                logger.removeHandler(handler)
        for missing in set(config.handlers) - set(map(repr, logger.handlers)):
            relay = _RelayHandler(config.name, missing, send)
            # Filters run here if possible, because they often read the task's context variables.
            relay.filters = filters.get(missing, [])
            logger.addHandler(relay)


def _truncates_file(handler: logging.Handler) -> TypeGuard[logging.FileHandler]:
    return isinstance(handler, logging.FileHandler) and "w" in handler.mode


def _needs_relay(handler: logging.Handler) -> bool:
    return isinstance(handler, (_RelayHandler, *_SINGLE_PROCESS_HANDLERS)) or _truncates_file(handler)


class _RelayHandler(logging.Handler):
    def __init__(self, logger: str, handler: str, send: Callable[[Log], None]) -> None:
        super().__init__()
        self._logger = logger
        self._handler = handler
        self._send = send
        self._pid = os.getpid()

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if os.getpid() == self._pid:
                self._send(Log(self._logger, self._handler, _attributes(record), is_filtered=bool(self.filters)))
            else:
                # A process that the task forked must not write to the shared pipe.
                logging.StreamHandler().emit(record)
        except Exception:
            self.handleError(record)

    def __repr__(self) -> str:
        return self._handler


def _attributes(record: logging.LogRecord) -> dict[str, Any]:
    # structlog passes a dict as the message, and expects to get it back.
    message = record.msg if isinstance(record.msg, dict) else record.getMessage()
    attributes = vars(record) | {"msg": message, "args": (), "exc_info": None}
    if record.exc_info:
        attributes["exc_text"] = "".join(traceback.format_exception(*record.exc_info)).rstrip()
    elif isinstance(message, dict) and message.get("exc_info"):
        attributes["exc_text"] = traceback.format_exc().rstrip()
    return {name: _picklable(value) for name, value in attributes.items()}


def _picklable(value: Any) -> Any:
    if value is None or type(value) in (str, int, float, bool):
        return value
    if isinstance(value, dict):
        return {str(key): _picklable(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_picklable, value))
    return str(value)

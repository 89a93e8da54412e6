"""Default logging for workers."""

from __future__ import annotations

import copy
import logging
import sys

import rota
from rota.cli import output

_LEVEL_COLORS = {"INFO": "green", "WARNING": "yellow", "ERROR": "red", "CRITICAL": "red"}


def configure_logging(*, verbose: bool, quiet: bool) -> None:
    """Log to stderr unless the application has a root handler for that, and set the level of Rota's own logger.

    Call this after importing the application, because `logging.basicConfig` does nothing once a root handler exists.
    """
    root, logger = logging.getLogger(), logging.getLogger("rota")
    if all(isinstance(handler, logging.NullHandler | rota.JobLogHandler) for handler in root.handlers):
        root.addHandler(_stderr_handler())
        root.setLevel(min(root.level, logging.INFO))
    if verbose:
        logger.setLevel(logging.DEBUG)
    elif quiet:
        logger.setLevel(logging.WARNING)
    elif logger.level == logging.NOTSET:
        logger.setLevel(logging.INFO)


def _stderr_handler() -> logging.Handler:
    handler = logging.StreamHandler()
    # Older Windows consoles would print the escape sequences.
    if output.is_terminal(sys.stderr) and sys.platform != "win32":
        handler.setFormatter(_TerminalFormatter("%(asctime)s %(levelname)s %(message)s", "%H:%M:%S"))
    else:
        handler.setFormatter(_EscapingFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    handler.addFilter(lambda record: not _is_already_printed(record))
    return handler


def _is_already_printed(record: logging.LogRecord) -> bool:
    """Return whether a handler below the root logger has written the record to the console."""
    logger = logging.getLogger(record.name)
    while logger.parent is not None:
        for handler in logger.handlers:
            is_console = isinstance(handler, logging.StreamHandler) and handler.stream in (sys.stdout, sys.stderr)
            if is_console and record.levelno >= handler.level and handler.filter(record):
                return True
        logger = logger.parent
    return False


class _EscapingFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        # Exception messages often quote payloads, and even a redirected log ends up on a terminal.
        record = copy.copy(record)
        record.msg, record.args = _escape_lines(record.getMessage()), ()
        traceback = record.exc_text or (self.formatException(record.exc_info) if record.exc_info else "")
        record.exc_text = _escape_lines(traceback)
        return super().format(record)


class _TerminalFormatter(_EscapingFormatter):
    def formatMessage(self, record: logging.LogRecord) -> str:
        styled = copy.copy(record)
        styled.asctime = output.style(record.asctime, err=True, dim=True)
        styled.levelname = output.style(record.levelname, err=True, fg=_LEVEL_COLORS.get(record.levelname))
        if record.name != "rota.worker":
            styled.message = f"{record.name}: {record.message}"
        return super().formatMessage(styled)


def _escape_lines(text: str) -> str:
    return "\n".join(map(output.escape, text.expandtabs().split("\n")))

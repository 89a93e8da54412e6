"""Warnings about a task's code, which would otherwise repeat for every job."""

import logging
from contextlib import suppress

logger = logging.getLogger("rota.tasks")

_warned: set[tuple[str, str]] = set()


def warn_once(message: str, place: str, *args: object) -> None:
    """Log a warning, unless this process has logged it for that call site or task. `place` fills its first `%s`."""
    if (message, place) not in _warned:
        _warned.add((message, place))
        logger.disabled = False  # `dictConfig` disables existing loggers by default.
        with suppress(Exception, SystemExit):  # A broken log handler or filter must not affect the caller.
            logger.warning(message, place, *args)

"""Recognizes the errors that a worker's stop signal causes by also ending a task's subprocess."""

import signal
import subprocess
from concurrent.futures import BrokenExecutor

DELIVERY_WINDOW = 0.2
"""Seconds to wait before judging such an error, since the subprocess may die before the worker handles the signal."""

# Shells report a signal as 128 plus its number. ffmpeg and ssh exit with 255.
_TERMINATED_STATUSES = (-signal.SIGINT, -signal.SIGTERM, 128 + signal.SIGINT, 128 + signal.SIGTERM, 255)


def is_terminated_subprocess(error: BaseException | None) -> bool:
    """Return whether a task's error suggests that a stop signal ended one of its subprocesses."""
    if isinstance(error, subprocess.CalledProcessError):
        return getattr(error, "returncode", None) in _TERMINATED_STATUSES
    return isinstance(error, BrokenExecutor)
